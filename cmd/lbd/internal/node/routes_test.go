package node

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestRoutersGetTheVIPsThatServe(t *testing.T) {
	parse := func(s string) *config.Config {
		c, err := config.Parse([]byte(s+"node: { address: 10.0.0.11 }\nfastpath: { interfaces: [eth0] }\n"), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	c := parse(`
listeners:
  web: { bind: "192.0.2.10:80", protocol: tcp, pool: a }
  tls: { bind: "192.0.2.10:443", protocol: tcp, pool: a }
  mail: { bind: "192.0.2.11:25", protocol: tcp, pool: a }
  own: { bind: "10.0.0.11:80", protocol: tcp, pool: a }
  all: { bind: ":81", protocol: tcp, pool: a }
pools: { a: { backends: ["10.0.1.1:80"] } }
services: { dns: { bind: "192.0.2.53:53", protocol: udp, forward: ipip, pool: a } }
`)
	serving := []steering.SteeredBind{{Live: []bool{true}}}
	for _, x := range []struct {
		sentence string
		change   func(*Observed)
		want     string
	}{
		{"a ready node", func(*Observed) {}, "[192.0.2.10 192.0.2.11 192.0.2.53]"},
		{"no worker", func(f *Observed) { f.Sockets = nil }, "[]"},
		{"a drain", func(f *Observed) { f.Overrides.DrainSince = time.Unix(1, 0) }, "[]"},
		{"lbd stops", func(f *Observed) { f.Leaving = true }, "[]"},
		{"one of two listeners of an address drains", func(f *Observed) { f.Overrides.Listeners = map[string]time.Time{"web": {}} }, "[192.0.2.10 192.0.2.11 192.0.2.53]"},
		{"the only listener of an address drains", func(f *Observed) { f.Overrides.Listeners = map[string]time.Time{"mail": {}} }, "[192.0.2.10 192.0.2.53]"},
	} {
		f := Observed{Config: c, Sockets: serving, Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.11")}}
		x.change(&f)
		if got := fmt.Sprint(Plan(f).Announced); got != x.want {
			t.Errorf("%s: %s, want %s", x.sentence, got, x.want)
		}
	}
}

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
	n := &Node{o: Options{Speaker: s, Now: func() time.Time { return now }}, started: now}
	vip := []netip.Addr{netip.MustParseAddr("192.0.2.10")}
	n.announceRoutes(Desired{})
	n.announceRoutes(Desired{Ready: true, Announced: vip})
	n.announceRoutes(Desired{Ready: true, Announced: vip})
	n.announceRoutes(Desired{})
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
	n.announceRoutes(Desired{})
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
	for settings, want := range map[string]bool{"": false, "announce: { bgp: { as: 65011, peers: [{ address: 10.0.0.1, as: 65000 }] } }\n": true} {
		c, err := config.Parse([]byte(text+settings), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		d := Plan(Observed{Config: c, Sockets: []steering.SteeredBind{{Live: []bool{true}}}})
		if len(d.Reach) != 1 || d.Reach[0].Routed != want {
			t.Errorf("with %q: %+v, want a route: %v", settings, d.Reach, want)
		}
	}
}
