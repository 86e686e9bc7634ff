package proxy

import (
	"fmt"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

func TestAPoolWithoutAHealthyBackendUsesItsFallbacks(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		protocol string
		start    func(name string) string
		document func(...string) string
		ask      func(*peer) string
	}{
		{"http", func(name string) string { return startNamedHTTP(t, name, nil) }, pool, func(c *peer) string { return c.get("/").body }},
		{"tcp", func(name string) string { return startNamedEcho(t, name) }, tcpTo,
			func(c *peer) string { return c.send("name?\n").line() }},
	} {
		ids := map[rune]terms.BackendID{
			'a': {Pool: "app", Address: c.start("a")}, 'b': {Pool: "b", Address: c.start("b")}, 'c': {Pool: "c", Address: c.start("c")},
		}
		l := startLab(t, labOptions{}, withPoolKeys("fallback: b", c.document(ids['a'].Address))+
			fmt.Sprintf("  b: { fallback: c, backends: [%q] }\n  c: { backends: [%q] }\n", ids['b'].Address, ids['c'].Address))
		for down, want := range map[string]string{"": "a", "bc": "a", "a": "b", "ac": "b", "ab": "c"} {
			s := healthOf(terms.Down)
			for _, name := range down {
				s.Health[ids[name]] = terms.Down
			}
			l.proxy.SetState(s)
			if got := c.ask(l.dial()); got != want {
				t.Errorf("%s, with %q down: got %q, want %q", c.protocol, down, got, want)
			}
		}
	}
}

func TestAWaitingRequestMovesToTheFallback(t *testing.T) {
	t.Parallel()
	a, b := startNamedHTTP(t, "a", nil), startNamedHTTP(t, "b", nil)
	l := startLab(t, labOptions{}, withPoolKeys("fallback: b, connections: { requests: 1, wait: 5m }", pool(a))+
		fmt.Sprintf("  b: { backends: [%q] }\n", b))
	l.openTunnel()
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.awaitWaiting(1)
	l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "app", Address: a}: {Drain: true}}})
	c.response().want(t, "200", "b")
}

// awaitWaiting returns when n requests or connections wait for the first backend of the pool app.
func (l *lab) awaitWaiting(n int64) {
	l.t.Helper()
	load := l.proxy.engine.View.Load().ByName["app"].Members[0].Load
	if !poll.Until(2*patience, time.Millisecond, func() bool { return load.Pending.Load() == n }) {
		l.t.Fatalf("%d clients wait, want %d", load.Pending.Load(), n)
	}
}
