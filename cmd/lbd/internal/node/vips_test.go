package node

import (
	"encoding/json"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
)

var (
	web  = lb.VIP{Addr: netip.MustParseAddr("192.0.2.10"), Port: 80, Protocol: lb.TCP}
	mail = lb.VIP{Addr: netip.MustParseAddr("192.0.2.11"), Port: 25, Protocol: lb.TCP}
)

func TestNewConnectionsOfAPartiallyDeployedVIPStay(t *testing.T) {
	b := lb.Peer{Member: lb.Member{Name: "b"}, State: lb.PeerAlive, Listed: true}
	with := func(edit func(*lb.Peer)) lb.Peer { p := b; edit(&p); return p }
	both, one := []lb.VIP{web, mail}, []lb.VIP{web}
	for _, c := range []struct {
		sentence string
		peers    []lb.Peer
		served   map[string][]lb.VIP
		was      []lb.VIP
		here     []lb.VIP
		wasHere  []lb.VIP
	}{
		{"all have all", []lb.Peer{b}, map[string][]lb.VIP{"b": both}, nil, nil, nil},
		{"one lacks one", []lb.Peer{b}, map[string][]lb.VIP{"b": one}, nil, []lb.VIP{mail}, nil},
		{"one serves nothing yet", []lb.Peer{b}, map[string][]lb.VIP{"b": {}}, nil, both, nil},
		{"a member publishes nothing", []lb.Peer{b}, nil, nil, nil, nil},
		{"members outside the epoch do not count", []lb.Peer{with(func(p *lb.Peer) { p.Listed = false })}, map[string][]lb.VIP{"b": one}, nil, nil, nil},
		{"dead members do not count", []lb.Peer{with(func(p *lb.Peer) { p.State = lb.PeerDead })}, map[string][]lb.VIP{"b": one}, nil, nil, nil},
		{"we do not matter", []lb.Peer{with(func(p *lb.Peer) { p.Self = true })}, map[string][]lb.VIP{"b": one}, nil, nil, nil},
		{"a member lacked it recently", []lb.Peer{b}, map[string][]lb.VIP{"b": both}, []lb.VIP{mail}, nil, []lb.VIP{mail}},
		{"it was so, and is again", []lb.Peer{b}, map[string][]lb.VIP{"b": one}, []lb.VIP{mail}, []lb.VIP{mail}, nil},
	} {
		s := lb.Steering{VIPs: both}
		notes := planVIPs(Observed{Peers: c.peers, Served: c.served, RecentlyLocalOnly: c.was}, nil, &s)
		if !reflect.DeepEqual(s.LocalOnly, c.here) || !reflect.DeepEqual(s.RecentlyLocalOnly, c.wasHere) || len(notes) != len(c.here) {
			t.Errorf("%s: here %v, was here %v, %q", c.sentence, s.LocalOnly, s.RecentlyLocalOnly, notes)
		}
	}
}

func TestAWithdrawnVIPMovesToMembersThatServeIt(t *testing.T) {
	peer := func(name string, edit func(*lb.Peer)) lb.Peer {
		p := lb.Peer{Member: lb.Member{Name: name, Weight: 2}, State: lb.PeerAlive, Listed: true}
		if edit != nil {
			edit(&p)
		}
		return p
	}
	b, c := peer("b", nil), peer("c", nil)
	both, one := []lb.VIP{web, mail}, []lb.VIP{web}
	for _, x := range []struct {
		sentence  string
		peers     []lb.Peer
		served    map[string][]lb.VIP
		withdrawn []lb.VIP
		was       []lb.VIP
		away      []lb.VIP
		wasAway   []lb.VIP
		to        []string
		notes     int
	}{
		{"nothing drains", []lb.Peer{b, c}, nil, nil, nil, nil, nil, nil, 0},
		{"all others serve it", []lb.Peer{b, c}, map[string][]lb.VIP{"b": both, "c": both}, one, nil, one, nil, []string{"b", "c"}, 0},
		{"a member publishes nothing", []lb.Peer{b, c}, map[string][]lb.VIP{"c": both}, one, nil, one, nil, []string{"b", "c"}, 0},
		{"it also drains on another node", []lb.Peer{b, c}, map[string][]lb.VIP{"b": {mail}, "c": both}, one, nil, one, nil, []string{"c"}, 0},
		{"no other serves it", []lb.Peer{b}, map[string][]lb.VIP{"b": {mail}}, one, nil, nil, nil, nil, 1},
		{"two drain, and one node serves both", []lb.Peer{b, c}, map[string][]lb.VIP{"b": one, "c": both}, both, nil, both, nil, []string{"c"}, 0},
		{"two drain, and no node serves both", []lb.Peer{b, c}, map[string][]lb.VIP{"b": one, "c": {mail}}, both, nil, one, nil, []string{"b"}, 1},
		{"a drained node takes nothing", []lb.Peer{peer("b", func(p *lb.Peer) { p.Weight = 0 }), c}, nil, one, nil, one, nil, []string{"c"}, 0},
		{"nor who is dead", []lb.Peer{peer("b", func(p *lb.Peer) { p.State = lb.PeerDead }), c}, nil, one, nil, one, nil, []string{"c"}, 0},
		{"nor this node", []lb.Peer{peer("a", func(p *lb.Peer) { p.Self = true })}, nil, one, nil, nil, nil, nil, 1},
		{"it drained recently", []lb.Peer{b, c}, nil, nil, one, nil, one, []string{"b", "c"}, 0},
		{"it drained recently, and drains again", []lb.Peer{b, c}, nil, one, one, one, nil, []string{"b", "c"}, 0},
	} {
		s := lb.Steering{VIPs: both}
		notes := planVIPs(Observed{Peers: x.peers, Served: x.served, RecentlyWithdrawn: x.was}, x.withdrawn, &s)
		if !slices.Equal(s.Withdrawn, x.away) || !slices.Equal(s.RecentlyWithdrawn, x.wasAway) || !slices.Equal(s.FailoverTo, x.to) || len(notes) != x.notes {
			t.Errorf("%s: away %v, was away %v, to %v, %q", x.sentence, s.Withdrawn, s.RecentlyWithdrawn, s.FailoverTo, notes)
		}
	}
}

func TestServedVIPsArePublished(t *testing.T) {
	text, err := json.Marshal([]lb.VIP{web, mail})
	var back []lb.VIP
	if err == nil {
		err = json.Unmarshal(text, &back)
	}
	if err != nil || !slices.Equal(back, []lb.VIP{web, mail}) {
		t.Errorf("%s came back as %v: %v", text, back, err)
	}
}

func TestGossipAloneRemovesNoConnections(t *testing.T) {
	at := netip.MustParseAddr("10.0.0.2")
	f := Observed{Clustered: true, Fastpath: "native", Epochs: []lb.Epoch{{Members: []lb.Member{{Name: "b"}}}}}
	for _, c := range []struct {
		sentence string
		state    lb.PeerState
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
		f.Peers, f.Silent = []lb.Peer{{Member: lb.Member{Name: "b", Address: at}, State: c.state}}, c.silent
		names, notes := deadPeers(f)
		if !slices.Equal(names, c.gone) || !strings.Contains(strings.Join(notes, "; "), c.note) || c.note == "" && notes != nil {
			t.Errorf("%s: gone %v, notes %q", c.sentence, names, notes)
		}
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
		Services: []*config.Service{{Bind: netip.MustParseAddrPort("[2001:db8::1]:53"), Protocol: "udp", Fragments: config.FragmentsHash}},
	}
	s, _ := planSteering(Observed{Config: c}, nil)
	if want := []netip.Addr{netip.MustParseAddr("192.0.2.10"), netip.MustParseAddr("2001:db8::1")}; !slices.Equal(s.Fragments, want) || s.ForwardLimit != 77 {
		t.Errorf("fragments to %v, %d misses; want %v, 77", s.Fragments, s.ForwardLimit, want)
	}
}

func TestPeersHaveTimeToAddAVIP(t *testing.T) {
	now := time.Now()
	n := &Node{o: Options{Now: func() time.Time { return now }}, knownVIPs: map[lb.VIP]bool{web: true}}
	localOnly := func() []lb.VIP {
		s := lb.Steering{VIPs: []lb.VIP{web, mail}}
		n.addedVIPs.expire(now)
		n.noteAddedVIPs(s.VIPs, nil)
		peer := lb.Peer{Member: lb.Member{Name: "b"}, State: lb.PeerAlive, Listed: true}
		planVIPs(Observed{Peers: []lb.Peer{peer}, Served: map[string][]lb.VIP{"b": {}}, AddedVIPs: n.addedVIPs.list()}, nil, &s)
		return s.LocalOnly
	}
	if got := localOnly(); !slices.Equal(got, []lb.VIP{web}) {
		t.Errorf("at once, the local-only VIPs are %v, want only the old one", got)
	}
	now = now.Add(spreadTime + tick)
	if got := localOnly(); len(got) != 2 {
		t.Errorf("later, the local-only VIPs are %v, want both", got)
	}
}

func TestAVIPThatAPeerServesIsNotNew(t *testing.T) {
	n := &Node{o: Options{Now: time.Now}}
	served := map[string][]lb.VIP{"b": {web}, "c": {}}
	n.noteAddedVIPs(nil, served)
	n.noteAddedVIPs([]lb.VIP{web, mail}, served)
	if got := n.addedVIPs.list(); !slices.Equal(got, []lb.VIP{mail}) {
		t.Errorf("the new VIPs are %v, want only %v", got, mail)
	}
}

func TestOnlyMembersPublishThatTheyServeNothing(t *testing.T) {
	c := &fakeCluster{diary: &diary{}, ownRecords: map[string][]byte{}}
	n := &Node{o: Options{Cluster: c}}
	for member, want := range map[string]string{"a": "[]", "b": ""} {
		n.publishVIPs(Desired{Steering: lb.Steering{Self: "a", Epochs: []lb.Epoch{{Members: []lb.Member{{Name: member}}}}}})
		if got := string(c.ownRecords[vipsPart]); got != want {
			t.Errorf("with the member %s, node a publishes %q, want %q", member, got, want)
		}
	}
}

func TestMembersUnknownToGossipAreFailoverOwners(t *testing.T) {
	self := lb.Member{Name: "a", Weight: 1}
	f := Observed{Peers: []lb.Peer{{Member: self, Self: true}}, Epochs: []lb.Epoch{{Members: []lb.Member{self, {Name: "b", Weight: 1}, {Name: "drained"}}}}}
	if got := failoverNodes(f, web); !slices.Equal(got, []string{"b"}) {
		t.Errorf("the failover owners are %v, want b", got)
	}
}
