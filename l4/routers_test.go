package l4_test

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/l4"
)

func TestTheCardTowardsARouterGetsXDPAtAColdStartOrAfterADrain(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	a := s.nodes[0]
	wantWaiting := func(want ...string) {
		t.Helper()
		if got := a.datapath.Report().Waiting; !slices.Equal(got, want) {
			t.Errorf("waiting: %q, want %q", got, want)
		}
	}
	router := l4.Routers{Addresses: []netip.Addr{netip.MustParseAddr("10.0.1.1"), netip.MustParseAddr("10.8.0.1")}}
	for _, routers := range []l4.Routers{{Default: true}, {Interfaces: []string{"eth0"}}, router} {
		a.reopen(func(o *l4.Options) { o.Interfaces, o.Routers = nil, routers })
		a.wantInterfaces("eth0 native")
	}
	s.steer(s.only(a))

	a.options.Serving = true
	a.restart()
	a.wantInterfaces("eth0 native")
	wantWaiting()

	a.reopen(func(*l4.Options) {}) // as after an upgrade from a build that attached nothing
	a.apply()
	a.reconcile()
	a.wantInterfaces()
	wantWaiting("eth0")
	drain := func() {
		for _, a.steering.Drained = range []bool{true, false} {
			a.apply()
		}
	}
	drain()
	a.wantInterfaces("eth0 native")

	s.check(s.net.Connect(l4test.End{In: a.ns, Name: "up", Address: []netip.Prefix{prefix("10.8.%d.2/24", 0)}},
		l4test.End{In: s.router, Name: "up", Address: []netip.Prefix{prefix("10.8.%d.1/24", 0)}}, 1600))
	a.reconcile()
	a.wantInterfaces("eth0 native")
	wantWaiting("up")
	drain()
	a.wantInterfaces("eth0 native", "up native")
	wantWaiting()
}
