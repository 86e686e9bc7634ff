package admin

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/stats"
)

func TestTheDrainsOfANodeThatIsNotUpgradedComeFromItsStatus(t *testing.T) {
	cuts := stats.Cuts{Streams: 2}
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != statusPath {
			WriteError(w, &Error{Status: http.StatusNotFound, Code: CodeNotFound})
			return
		}
		_ = writeJSON(w, Status{Node: "edge-1", State: "draining", Connections: 3, DrainCuts: cuts,
			Listeners: []Listener{{Name: "web", Bind: "192.0.2.1:80", Connections: 3, Drain: "draining", DrainCuts: cuts}}})
	}))
	defer old.Close()
	got, err := DialWith("old", func(context.Context) (net.Conn, error) { return net.Dial("tcp", old.Listener.Addr().String()) }).Drains(t.Context())
	want := Drains{"edge-1", "draining", 3, cuts, []ListenerDrain{{"web", "192.0.2.1:80", 3, "draining", cuts}}}
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v; want -, got +\n%s", err, diff)
	}
}
