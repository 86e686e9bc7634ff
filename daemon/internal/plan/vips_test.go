package plan

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

var (
	web  = steering.VIP{Addr: netip.MustParseAddr("192.0.2.10"), Port: 80, Protocol: terms.TCP}
	mail = steering.VIP{Addr: netip.MustParseAddr("192.0.2.11"), Port: 25, Protocol: terms.TCP}
)

func TestNewConnectionsOfAPartiallyDeployedVIPStay(t *testing.T) {
	b := api.Peer{Member: steering.Member{Name: "b"}, State: api.PeerAlive, Listed: true}
	with := func(edit func(*api.Peer)) api.Peer { p := b; edit(&p); return p }
	both, one := []steering.VIP{web, mail}, []steering.VIP{web}
	for _, c := range []struct {
		sentence string
		peers    []api.Peer
		served   map[string][]steering.VIP
		was      []steering.VIP
		here     []steering.VIP
		wasHere  []steering.VIP
	}{
		{"all have all", []api.Peer{b}, map[string][]steering.VIP{"b": both}, nil, nil, nil},
		{"one lacks one", []api.Peer{b}, map[string][]steering.VIP{"b": one}, nil, []steering.VIP{mail}, nil},
		{"one serves nothing yet", []api.Peer{b}, map[string][]steering.VIP{"b": {}}, nil, both, nil},
		{"a member publishes nothing", []api.Peer{b}, nil, nil, nil, nil},
		{"members outside the epoch do not count", []api.Peer{with(func(p *api.Peer) { p.Listed = false })},
			map[string][]steering.VIP{"b": one}, nil, nil, nil},
		{"dead members do not count", []api.Peer{with(func(p *api.Peer) { p.State = api.PeerDead })},
			map[string][]steering.VIP{"b": one}, nil, nil, nil},
		{"we do not matter", []api.Peer{with(func(p *api.Peer) { p.Self = true })}, map[string][]steering.VIP{"b": one}, nil, nil, nil},
		{"a member lacked it recently", []api.Peer{b}, map[string][]steering.VIP{"b": both}, []steering.VIP{mail},
			nil, []steering.VIP{mail}},
		{"it was so, and is again", []api.Peer{b}, map[string][]steering.VIP{"b": one}, []steering.VIP{mail}, []steering.VIP{mail}, nil},
	} {
		s := steering.Steering{VIPs: both}
		notes := MarkVIPs(Observed{Peers: c.peers, Served: c.served, RecentlyLocalOnly: c.was}, nil, &s)
		if !reflect.DeepEqual(s.LocalOnly, c.here) || !reflect.DeepEqual(s.RecentlyLocalOnly, c.wasHere) || len(notes) != len(c.here) {
			t.Errorf("%s: here %v, was here %v, %q", c.sentence, s.LocalOnly, s.RecentlyLocalOnly, notes)
		}
	}
}

func TestAWithdrawnVIPMovesToMembersThatServeIt(t *testing.T) {
	peer := func(name string, edit func(*api.Peer)) api.Peer {
		p := api.Peer{Member: steering.Member{Name: name, Weight: 2}, State: api.PeerAlive, Listed: true}
		if edit != nil {
			edit(&p)
		}
		return p
	}
	b, c := peer("b", nil), peer("c", nil)
	both, one := []steering.VIP{web, mail}, []steering.VIP{web}
	for _, x := range []struct {
		sentence  string
		peers     []api.Peer
		served    map[string][]steering.VIP
		withdrawn []steering.VIP
		was       []steering.VIP
		away      []steering.VIP
		wasAway   []steering.VIP
		to        []string
		notes     int
	}{
		{"nothing drains", []api.Peer{b, c}, nil, nil, nil, nil, nil, nil, 0},
		{"all others serve it", []api.Peer{b, c}, map[string][]steering.VIP{"b": both, "c": both},
			one, nil, one, nil, []string{"b", "c"}, 0},
		{"a member publishes nothing", []api.Peer{b, c}, map[string][]steering.VIP{"c": both}, one, nil, one, nil, []string{"b", "c"}, 0},
		{"it also drains on another node", []api.Peer{b, c}, map[string][]steering.VIP{"b": {mail}, "c": both},
			one, nil, one, nil, []string{"c"}, 0},
		{"no other serves it", []api.Peer{b}, map[string][]steering.VIP{"b": {mail}}, one, nil, nil, nil, nil, 1},
		{"two drain, and one node serves both", []api.Peer{b, c}, map[string][]steering.VIP{"b": one, "c": both},
			both, nil, both, nil, []string{"c"}, 0},
		{"two drain, and no node serves both", []api.Peer{b, c}, map[string][]steering.VIP{"b": one, "c": {mail}},
			both, nil, one, nil, []string{"b"}, 1},
		{"a drained node takes nothing", []api.Peer{peer("b", func(p *api.Peer) { p.Weight = 0 }), c},
			nil, one, nil, one, nil, []string{"c"}, 0},
		{"nor who is dead", []api.Peer{peer("b", func(p *api.Peer) { p.State = api.PeerDead }), c},
			nil, one, nil, one, nil, []string{"c"}, 0},
		{"nor this node", []api.Peer{peer("a", func(p *api.Peer) { p.Self = true })}, nil, one, nil, nil, nil, nil, 1},
		{"it drained recently", []api.Peer{b, c}, nil, nil, one, nil, one, []string{"b", "c"}, 0},
		{"it drained recently, and drains again", []api.Peer{b, c}, nil, one, one, one, nil, []string{"b", "c"}, 0},
	} {
		s := steering.Steering{VIPs: both}
		notes := MarkVIPs(Observed{Peers: x.peers, Served: x.served, RecentlyWithdrawn: x.was}, x.withdrawn, &s)
		if !slices.Equal(s.Withdrawn, x.away) || !slices.Equal(s.RecentlyWithdrawn, x.wasAway) ||
			!slices.Equal(s.FailoverTo, x.to) || len(notes) != x.notes {
			t.Errorf("%s: away %v, was away %v, to %v, %q", x.sentence, s.Withdrawn, s.RecentlyWithdrawn, s.FailoverTo, notes)
		}
	}
}

func TestGossipAloneRemovesNoConnections(t *testing.T) {
	at := netip.MustParseAddr("10.0.0.2")
	f := Observed{Clustered: true, Fastpath: "native", Epochs: []steering.Epoch{{Members: []steering.Member{{Name: "b"}}}}}
	for _, c := range []struct {
		sentence string
		state    api.PeerState
		silent   []netip.Addr
		gone     []string
		note     string
	}{
		{"alive", "alive", nil, nil, ""},
		{"gossip hears it, its datapath does not answer", "alive", []netip.Addr{at}, nil, ""},
		{"gossip lost it, its datapath answers", "dead", nil, nil, "keeps its open connections"},
		{"both are gone", "dead", []netip.Addr{at}, []string{"b"}, ""},
		{"it left, and nothing answers", "left", []netip.Addr{at}, []string{"b"}, ""},
		{"it left, and still has connections", "left", nil, nil, ""},
	} {
		f.Peers, f.Silent = []api.Peer{{Member: steering.Member{Name: "b", Address: at}, State: c.state}}, c.silent
		names, notes := DeadPeers(f)
		if !slices.Equal(names, c.gone) || !strings.Contains(strings.Join(notes, "; "), c.note) || c.note == "" && notes != nil {
			t.Errorf("%s: gone %v, notes %q", c.sentence, names, notes)
		}
	}
}

func TestOnlyTheUDPPortOfAnHTTP3ListenerIsSteeredByConnectionID(t *testing.T) {
	c := &config.Config{Listeners: []*config.Listener{
		{Bind: netip.MustParseAddrPort("192.0.2.10:80")},
		{Bind: netip.MustParseAddrPort("192.0.2.10:443"), HTTP3: true},
	}}
	c.Node.Name = "a"
	s, _ := planSteering(Observed{Config: c}, nil)
	if want := []steering.VIP{{Addr: web.Addr, Port: 443, Protocol: terms.UDP}}; !slices.Equal(s.QUIC, want) || s.Self != "a" {
		t.Errorf("node %q steers %v, want a and %v", s.Self, s.QUIC, want)
	}
}

func TestFragmentsAreAcceptedWhereConfigured(t *testing.T) {
	c := &config.Config{
		Protect: config.ProtectSettings{UnknownFlowsPerSecond: 77},
		Listeners: []*config.Listener{
			{Bind: netip.MustParseAddrPort("192.0.2.10:80"), Fragments: config.FragmentsHash},
			{Bind: netip.MustParseAddrPort("192.0.2.10:81"), Fragments: config.FragmentsHash},
			{Bind: netip.MustParseAddrPort("192.0.2.11:80"), Fragments: config.FragmentsDrop},
			{Bind: netip.MustParseAddrPort("127.0.0.1:80"), Fragments: config.FragmentsHash}, // no VIP
		},
		Services: []*config.Service{{Protocol: "udp", Fragments: config.FragmentsHash}},
	}
	if err := c.Services[0].Bind.UnmarshalText([]byte("[2001:db8::1]:53")); err != nil {
		t.Fatal(err)
	}
	s, _ := planSteering(Observed{Config: c}, nil)
	if want := []netip.Addr{netip.MustParseAddr("192.0.2.10"), netip.MustParseAddr("2001:db8::1")}; !slices.Equal(s.Fragments, want) ||
		s.ForwardLimit != 77 {
		t.Errorf("fragments to %v, %d misses; want %v, 77", s.Fragments, s.ForwardLimit, want)
	}
	if !slices.Equal(s.DropFragments, []netip.Addr{netip.MustParseAddr("192.0.2.11")}) {
		t.Errorf("fragments to %v are dropped", s.DropFragments)
	}
}

func TestMembersUnknownToGossipAreFailoverOwners(t *testing.T) {
	self := steering.Member{Name: "a", Weight: 1}
	f := Observed{
		Peers:  []api.Peer{{Member: self, Self: true}},
		Epochs: []steering.Epoch{{Members: []steering.Member{self, {Name: "b", Weight: 1}, {Name: "drained"}}}},
	}
	if got := failoverNodes(f, web); !slices.Equal(got, []string{"b"}) {
		t.Errorf("the failover owners are %v, want b", got)
	}
}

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
		{"services need XDP", func(f *Observed) { f.Fastpath = "off" }, "[192.0.2.10 192.0.2.11]"},
		{"one interface of two has it", func(f *Observed) { f.Fastpath, f.PartlyAttached = "off", true },
			"[192.0.2.10 192.0.2.11 192.0.2.53]"},
		{"a withdrawn node", func(f *Observed) { f.Withdrawal.Withdrawn = true }, "[]"},
		{"no other node has a VIP", func(f *Observed) {
			f.Withdrawal = Withdrawal{true, 0, []netip.Addr{mail.Addr}, false}
		}, "[192.0.2.11]"},
		{"lbd stops", func(f *Observed) { f.Leaving = true }, "[]"},
		{"one of two listeners of an address drains", func(f *Observed) {
			f.Overrides.Listeners = map[string]time.Time{"web": {}}
		}, "[192.0.2.10 192.0.2.11 192.0.2.53]"},
		{"the only listener of an address drains", func(f *Observed) {
			f.Overrides.Listeners = map[string]time.Time{"mail": {}}
		}, "[192.0.2.10 192.0.2.53]"},
	} {
		f := Observed{Config: c, Sockets: serving, Fastpath: "native", Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.11")}}
		x.change(&f)
		if got := fmt.Sprint(Derive(f).Announced); got != x.want {
			t.Errorf("%s: %s, want %s", x.sentence, got, x.want)
		}
	}
}

func TestAWithdrawnNodeHasNoWeightAndMayKeepItsConnections(t *testing.T) {
	c, err := config.Parse([]byte(`{ listeners: { web: { bind: "192.0.2.10:80" } }, routes: [{ respond: { body: a } }] }`),
		config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	f := Observed{Config: c, Clustered: true, Sockets: []steering.SteeredBind{{Live: []bool{true}}}}
	if d := Derive(f); d.Weight != 1 || d.Steering.LocalOnly != nil {
		t.Errorf("in service: weight %d, local only %v", d.Weight, d.Steering.LocalOnly)
	}
	f.Withdrawal = Withdrawal{Withdrawn: true, LocalOnly: true}
	if d := Derive(f); !d.Ready || d.Weight != 0 || d.State.Draining || !slices.Equal(d.Steering.LocalOnly, []steering.VIP{web}) {
		t.Errorf("withdrawn: ready %t, weight %d, draining %t, local only %v", d.Ready, d.Weight, d.State.Draining, d.Steering.LocalOnly)
	}
}

func TestIsLocal(t *testing.T) {
	host := []netip.Addr{netip.MustParseAddr("10.0.0.11"), netip.MustParseAddr("fe80::1")}
	for address, want := range map[string]bool{
		"0.0.0.0": true, "::": true, "127.0.0.1": true, "127.9.9.9": true, "::1": true,
		"10.0.0.11": true, "::ffff:10.0.0.11": true, "fe80::1%eth0": true,
		"192.0.2.10": false, "2001:db8::10": false,
	} {
		if got := IsLocal(netip.MustParseAddr(address), host); got != want {
			t.Errorf("IsLocal(%s) = %v, want %v", address, got, want)
		}
	}
}
