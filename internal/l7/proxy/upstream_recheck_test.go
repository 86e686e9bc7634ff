package proxy

import (
	"fmt"
	"testing"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestABackendThatAwaitsItsCheckKeepsSessionsButRegainsNone(t *testing.T) {
	t.Parallel()
	origins, _ := startCountingOrigins(t, 2)
	l := startLab(t, labOptions{}, poolWith("sticky: edge, check: { tcp: true }", origins...))
	b := l.browser()
	home := b.get("/")
	id := terms.BackendID{Pool: "app", Address: origins[home[0]-'0'].addr}
	up := map[string]state.AddressSet{"app": state.NewAddressSet(origins[0].addr, origins[1].addr)}
	l.proxy.SetState(state.State{Up: up, Rechecks: map[terms.BackendID]state.Recheck{id: state.AfterRefusal}})
	for range 10 {
		if old, fresh := b.get("/"), l.browser().get("/"); old != home || fresh == home {
			t.Fatalf("after a refusal by backend %s, its session went to %s, and a new one to %s", home, old, fresh)
		}
	}
	l.proxy.SetState(state.State{Up: up, Admin: map[terms.BackendID]state.Admin{id: {Drain: true}}})
	l.proxy.SetState(state.State{Up: up, Rechecks: map[terms.BackendID]state.Recheck{id: state.BeforeUse}})
	if b.get("/") == home {
		t.Error("an old cookie led to an undrained backend that has not passed its check")
	}
}

func TestACanaryGetsNoRequestBeforeItHasPassed(t *testing.T) {
	t.Parallel()
	origins, served := startCountingOrigins(t, 2)
	l := startLab(t, labOptions{}, poolWith("check: { tcp: true }", origins[0]))
	l.reload(fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [{ split: { app: 1, next: 99 } }]
pools:
  app: { check: { tcp: true }, backends: [%q] }
  next: { check: { tcp: true }, backends: [%q] }
`, origins[0].addr, origins[1].addr))
	// The stable pool has no result either, as after a change of its check.
	for _, up := range []map[string]state.AddressSet{nil, {"next": state.NewAddressSet(origins[1].addr)}} {
		l.proxy.SetState(state.State{Up: up})
		for range 10 {
			l.browser().get("/")
		}
		if n := served[1].Load(); (n > 0) != (up != nil) {
			t.Errorf("with the results %v, the canary has served %d requests", up, n)
		}
	}
}
