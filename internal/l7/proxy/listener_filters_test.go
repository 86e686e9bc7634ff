package proxy

import (
	"crypto/tls"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// markAndDeny has a filter that marks all responses, and one that rejects all requests.
var markAndDeny = map[string]l7.Filter{
	"mark": stock.Borrowing(l7.Filter{Response: func(_ *l7.Session, r *l7.Response) error { r.Header.Add("X-Mark", "1"); return nil }}),
	"deny": {Request: func(*l7.Session) (*l7.Response, error) { return &l7.Response{Status: 403}, nil }},
}

func TestChallengesPassTheFiltersOfAListener(t *testing.T) {
	t.Parallel()
	document := strings.Replace(acmeDocument, `"127.0.0.1:1"`, `"127.0.0.1:1", filters: [deny]`, 1)
	l := startLab(t, labOptions{filters: markAndDeny, files: acmeFiles(newAuthority("ca"))}, document)
	for host, want := range map[string]string{"shop.example": "200", "other.example": "403"} {
		got := l.dial().send("GET /.well-known/acme-challenge/a HTTP/1.1\r\nHost: " + host + "\r\n\r\n").response()
		if !strings.Contains(got.status, want) {
			t.Errorf("%s: got %s, want %s", host, got.status, want)
		}
	}
}

func TestFiltersAndTimeoutsOfAListenerAllocateNothing(t *testing.T) {
	for _, route := range []string{"", "filters: [mark], "} {
		once := warmClient(t, labOptions{filters: markAndDeny}, func(a string) string {
			return `listeners: { web: { bind: "127.0.0.1:1", filters: [mark], timeout: { request: 5m } } }
routes: [{ ` + route + `pool: app }]
pools: { app: { backends: ["` + a + `"] } }`
		}, browserRequest, kilobyte)
		if n := allocationsPerRun(200, once); n != 0 {
			t.Errorf("route {%s}: %v allocations per request, want 0", route, n)
		}
	}
}

func TestAMisdirectedRequestPassesOnlyTheFiltersOfResponses(t *testing.T) {
	t.Parallel()
	a, backend := newAuthority("ca"), startOrigin(t, respondWith(ok))
	document := passingThrough(listenerTLS("", backend.addr), "vpn.example: vpn", backend.addr)
	document = strings.Replace(document, "passthrough:", "filters: [mark, deny], passthrough:", 1)
	l := startLabTLS(t, a, labOptions{filters: markAndDeny}, document)
	p, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
	got := p.send("GET / HTTP/1.1\r\nHost: vpn.example\r\n\r\n").response()
	if !strings.Contains(got.status, "421") || field(got.head, "x-mark") != "1" {
		t.Errorf("got %s\n%s", got.status, got.head)
	}
}

func TestALimitOfAListenerOverTheClusterServesOtherNodes(t *testing.T) {
	t.Parallel()
	filters := map[string]l7.Filter{
		"limit": stock.Extend(l7.Filter{}, stock.Extras{Rate: func(*l7.Session) stock.Rate { return stock.Rate{} }}),
	}
	l := startLab(t, labOptions{filters: filters}, `cluster: { bind: "127.0.0.1:7946" }
listeners: { web: { bind: "127.0.0.1:1", filters: [limit] } }`)
	if l.proxy.engine.View.Load().Listeners[engine.PeerListener] == nil {
		t.Error("the node has no listener for other nodes")
	}
}
