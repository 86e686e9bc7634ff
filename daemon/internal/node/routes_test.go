package node

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

// fakeSpeaker records what it gets.
type fakeSpeaker struct{ calls []string }

func (f *fakeSpeaker) Announce(_ *config.BGPSettings, all []netip.Addr) {
	f.calls = append(f.calls, fmt.Sprint(all))
}
func (f *fakeSpeaker) Peers() []api.BGPPeer { return nil }

// After a crash of lbd, the routers still have its routes. A node that is not ready yet must
// not withdraw them, unless its workers do not return.
func TestAStartingNodeKeepsTheRoutesOfItsPredecessor(t *testing.T) {
	now := time.Unix(1000, 0)
	s := &fakeSpeaker{}
	n := &Node{opts: Options{Speaker: s, Now: func() time.Time { return now }}, started: now}
	vip := []netip.Addr{netip.MustParseAddr("192.0.2.10")}
	n.announceRoutes(plan.Desired{})
	n.announceRoutes(plan.Desired{Ready: true, Announced: vip})
	n.announceRoutes(plan.Desired{Ready: true, Announced: vip})
	n.announceRoutes(plan.Desired{})
	if want := []string{"[192.0.2.10]", "[]"}; !slices.Equal(s.calls, want) {
		t.Errorf("calls %q, want %q", s.calls, want)
	}
	s.calls, n.routes = nil, routes{}
	if n.tickRoutes() {
		t.Error("the node does not wait for its workers")
	}
	now = now.Add(slotsGoneAfter)
	if !n.tickRoutes() {
		t.Error("the node waits for its workers without a limit")
	}
	n.announceRoutes(plan.Desired{})
	if want := []string{"[]"}; !slices.Equal(s.calls, want) {
		t.Errorf("without workers: calls %q, want %q", s.calls, want)
	}
}

// The status must not tell operators to add a route that the routers have already.
func TestTheStatusShowsWhichVIPsHaveARoute(t *testing.T) {
	text := `
node: { address: 10.0.0.11 }
fastpath: { interfaces: [eth0] }
listeners: { web: { bind: "192.0.2.10:80", protocol: tcp, pool: a } }
pools: { a: { backends: ["10.0.1.1:80"] } }
`
	for settings, want := range map[string]bool{
		"": false, "announce: { bgp: { as: 65011, peers: [{ address: 10.0.0.1, as: 65000 }] } }\n": true,
	} {
		c, err := config.Parse([]byte(text+settings), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		d := plan.Derive(plan.Observed{Config: c, Sockets: []steering.SteeredBind{{Live: []bool{true}}}})
		if len(d.Reach) != 1 || d.Reach[0].Routed != want {
			t.Errorf("with %q: %+v, want a route: %v", settings, d.Reach, want)
		}
	}
}
