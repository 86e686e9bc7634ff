package proxy

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/l7"
)

const backendAltSvc = "Alt-Svc: h3=\":9443\"\r\nalt-svc: clear\r\n"

func TestABackendsAltSvcReachesNeitherFiltersNorClients(t *testing.T) {
	t.Parallel()
	backend := startDualBackend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header()["Alt-Svc"] = []string{`h3=":9443"`, "clear"}
		w.Header().Set("Cache-Control", "max-age=60")
		w.WriteHeader(103)
		io.WriteString(w, "ok")
	}).Listener.Addr().String()
	watch := l7.Filter{Response: func(_ *l7.Session, res *l7.Response) error {
		if res.Header.Has("alt-svc") {
			t.Error("a filter sees the backend's Alt-Svc")
		}
		return nil
	}}
	for _, protocol := range []string{"", "protocol: http2,"} {
		for _, names := range [][]string{{"watch"}, {"cache"}, {"watch", "cache", "watch"}} {
			document := strings.Replace(routeWithFilters(names, backend), "app: {", "app: { "+protocol, 1)
			o := labOptions{filters: map[string]l7.Filter{"watch": watch, "cache": cacheFilter(nil)}}
			c := startLab(t, o, listening("early_hints: all", document)).dial()
			hint := c.get("/")
			hint.want(t, "103", "")
			hint.has(t, "alt-svc", "")
			c.response().has(t, "alt-svc", "")
		}
	}
}

func TestABackendsAltSvcIsRemovedFromA101(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"+backendAltSvc+"\r\n"))
	c := startLab(t, labOptions{}, pool(o.addr)).dial()
	c.send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
	if head, _ := c.readThrough("\r\n\r\n"); !strings.HasPrefix(head, "HTTP/1.1 101") || field(head, "alt-svc") != "" {
		t.Errorf("got %q", head)
	}
}

func TestASharedCacheKeepsOnlyTheAltSvcOfAFilter(t *testing.T) {
	t.Parallel()
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n"+backendAltSvc, "hello")
	announce := l7.Filter{Response: func(_ *l7.Session, res *l7.Response) error {
		res.Header.Add("Alt-Svc", `h3=":443"`)
		return nil
	}}
	s := shareCaches(t, 2, labOptions{filters: map[string]l7.Filter{"announce": announce}}, []string{"cache", "announce"}, o.addr)
	path := s.ownedBy(1)
	for _, node := range []int{0, 0, 1} {
		s.labs[node].dial().get(path).has(t, "alt-svc", `h3=":443"`)
	}
}
