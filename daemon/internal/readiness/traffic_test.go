package readiness

import (
	"context"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

var web = netip.MustParseAddrPort("192.0.2.10:443")

// load is the traffic to a VIP in each interval.
type load struct {
	clients  float64  // the mean number of clients, in units of 20
	flood    int      // flows that send a SYN, and complete no handshake
	oneFlow  int      // SYNs of a single flow, whose row is that of b
	broken   []string // nodes that complete no handshake
	cutOff   []string // nodes that cannot connect to the pool
	stranger bool     // at a quiet listener, completes its handshakes with a and none with b

	stuck, stalled []string // nodes whose workers have just stopped, and those that have none since 3 s
}

// take returns the part of the traffic that the rows give to a node.
func (h host) take(bool) Counts {
	h.mu.Lock()
	defer h.mu.Unlock()
	l, share := h.load, 0.5
	if s := h.states[h.name](); s.Withdrawn {
		share = float64(s.Trial) / float64(s.Trial+steering.TrialScale)
	}
	var clients, quiet steering.Handshakes
	var pool PoolCounts
	for i := range l.flood + int(20*max(1, l.clients)) {
		isClient := i >= l.flood
		if h.random.Float64() >= share || isClient && h.random.Float64() >= l.clients {
			continue
		}
		clients = clients.Plus(steering.Handshakes{Flows: 1 << h.random.IntN(64), SYNs: 1})
		switch {
		case !isClient:
		case slices.Contains(l.broken, h.name):
			h.failed++
		case slices.Contains(l.cutOff, h.name):
			h.failed++
			clients.Completed++
			pool.Unconnected++
		default:
			clients.Completed++
			pool.Reached++
		}
	}
	if h.name == "b" && l.oneFlow > 0 {
		clients = clients.Plus(steering.Handshakes{Flows: 1, SYNs: uint64(l.oneFlow)})
	}
	if l.stranger {
		quiet = steering.Handshakes{Flows: 0xfff, SYNs: 12, Completed: map[string]uint64{"a": 12}[h.name]}
	}
	return Counts{map[netip.AddrPort]steering.Handshakes{web: clients, netip.AddrPortFrom(web.Addr(), 80): quiet},
		map[string]PoolCounts{"app": pool}}
}

func (p *pair) runWith(l load, d time.Duration) []string {
	p.mu.Lock()
	p.load, p.failed = l, 0
	p.mu.Unlock()
	return p.run(d, nil)
}

func TestANodeThatAloneCompletesNoHandshakeWithdraws(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, dir := &pair{}, t.TempDir()
		a, stopA := p.start(t, "a", dir)
		defer stopA()
		_, stopB := p.start(t, "b", dir)
		defer stopB()
		for _, c := range []struct {
			sentence string
			load     load
			time     time.Duration
			events   []string
			problem  string // text expected in the problem of node a; "" if it has none
		}{
			{"no fault", load{clients: 1}, 10 * time.Second, nil, ""},
			{"a common fault", load{clients: 1, broken: []string{"a", "b"}}, time.Minute, nil, "receives SYNs on this node"},
			{"its end", load{clients: 1}, 10 * time.Second, nil, ""},
			{"a fault of b", load{clients: 1, broken: []string{"b"}}, 8 * time.Second, []string{"node.withdrawn b"},
				"completes no handshake at " + web.String()},
			{"failed trials", load{clients: 1, broken: []string{"b"}}, 5 * time.Minute, nil, "when a trial connection succeeds"},
			{"a site without clients", load{}, 2 * time.Minute, []string{"node.returned b"}, ""},
		} {
			got, problems := p.runWith(c.load, c.time), a.State().Problems
			if !slices.Equal(got, c.events) || (problems == nil) != (c.problem == "") ||
				problems != nil && !strings.Contains(problems[0].Text, c.problem) {
				t.Errorf("%s: events %q, problems %+v", c.sentence, got, problems)
			}
		}
	})
}

func TestABrokenNodeFailsOnlyAFewTrialConnectionsUntilItsRepair(t *testing.T) {
	for _, clients := range []float64{0.2, 1, 10} {
		for _, l := range []load{{clients: clients, broken: []string{"b"}}, {clients: clients, cutOff: []string{"b"}}} {
			withPair(t, func(p *pair) {
				if got := p.runWith(l, 12*time.Second); !slices.Equal(got, []string{"node.withdrawn b"}) {
					t.Errorf("%+v: events %q", l, got)
				}
				got := p.runWith(l, 3*time.Minute) // up to five trials
				p.mu.Lock()
				if got != nil || p.failed == 0 || p.failed > 40 {
					t.Errorf("%+v: the trials failed %d connections, events %q", l, p.failed, got)
				}
				p.mu.Unlock()
				if got := p.runWith(load{clients: clients}, 2*time.Minute); !slices.Equal(got, []string{"node.returned b"}) {
					t.Errorf("%+v, after the repair: events %q", l, got)
				}
			})
		}
	}
}

func TestABusyNodeThatLosesItsPoolWithdrawsWithinTwoSeconds(t *testing.T) {
	withPair(t, func(p *pair) {
		if got := p.runWith(load{clients: 1, cutOff: []string{"b"}}, 2*time.Second+
			time.Millisecond); !slices.Equal(got, []string{"node.withdrawn b"}) {
			t.Errorf("events %q", got)
		}
	})
}

// b notices the end of each outage later, because its connections time out later.
func TestAShortOutageOfAPoolWithdrawsNoNode(t *testing.T) {
	for outage := time.Second; outage < 4*time.Second; outage += 300 * time.Millisecond {
		withPair(t, func(p *pair) {
			got := slices.Concat(p.runWith(load{clients: 1}, 10*time.Second),
				p.runWith(load{clients: 1, cutOff: []string{"a", "b"}}, outage),
				p.runWith(load{clients: 1, cutOff: []string{"b"}}, 2*time.Second), p.runWith(load{clients: 1}, 10*time.Second))
			if len(got) > 0 {
				t.Errorf("after an outage of %v: events %q", outage, got)
			}
		})
	}
}

func TestAFloodOfSYNsWithdrawsNoNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, dir := &pair{}, t.TempDir()
		for _, name := range []string{"a", "b"} {
			_, stop := p.start(t, name, dir)
			defer stop()
		}
		for _, l := range []load{
			{stranger: true, clients: 0.5},
			{flood: 100},
			{flood: 100, clients: 1},
			{flood: 100, clients: 0.02},
			{flood: 2, clients: 0.05},
			{oneFlow: 1e6, clients: 0.05},
			{oneFlow: 1e6, clients: 1},
		} {
			if got := p.runWith(l, 5*time.Minute); got != nil {
				t.Errorf("%+v: events %q", l, got)
			}
		}
	})
}

func TestAQuietSiteHasAProblemUntilAHandshakeCompletes(t *testing.T) {
	h, now := NewTraffic(nil, func() {}), time.Unix(1, 0)
	hasProblemAfter := func(counts steering.Handshakes) bool {
		now = now.Add(15 * time.Second)
		h.add(Counts{Clients: map[netip.AddrPort]steering.Handshakes{web: counts}}, now.Add(-measureEvery), now)
		return h.State().Problems != nil
	}
	for client := range 10 {
		if got := hasProblemAfter(steering.Handshakes{Flows: 1 << client, SYNs: 4}); got != (client+1 >= problemFlows) {
			t.Errorf("after %d clients, the status has a problem: %t", client+1, got)
		}
	}
	if hasProblemAfter(steering.Handshakes{Flows: 1, SYNs: 1, Completed: 1}) {
		t.Error("the problem outlasts a handshake")
	}
	for scanner := range 10 {
		if hasProblemAfter(steering.Handshakes{Flows: 7 << (3 * scanner), SYNs: 3}) {
			t.Error("scanners cause a problem")
		}
	}
}

// Each of these histories of b and its peer a has one reason against a withdrawal. Random traffic reaches them too rarely.
func TestAFaultNeedsManyFlowsAndAPeerWithoutAFlood(t *testing.T) {
	const many = 1<<faultFlows - 1
	for _, c := range []struct {
		sentence string
		a, b     steering.Handshakes // in each interval
		confirms bool
	}{
		{"a real fault", steering.Handshakes{Flows: math.MaxUint64, SYNs: 10, Completed: 9},
			steering.Handshakes{Flows: many, SYNs: 10}, true},
		{"a flood of few flows", steering.Handshakes{Flows: math.MaxUint64, SYNs: 10, Completed: 10},
			steering.Handshakes{Flows: 0b111, SYNs: 1e6}, false},
		{"a flood at both, and clients by chance only at a",
			steering.Handshakes{Flows: math.MaxUint64, SYNs: 1e6, Completed: 10}, steering.Handshakes{Flows: many, SYNs: 1e6}, false},
		{"a flood at b, which still serves", steering.Handshakes{Flows: math.MaxUint64, SYNs: 10, Completed: 10},
			steering.Handshakes{Flows: many, SYNs: 1e6, Completed: 1}, false},
		{"a scan, and one flow that connects to a again and again",
			steering.Handshakes{Flows: 0b111, SYNs: 10, Completed: 8}, steering.Handshakes{Flows: many, SYNs: 10}, false},
		{"clients on the host a", steering.Handshakes{Completed: 10}, steering.Handshakes{Flows: many, SYNs: 10}, false},
	} {
		resultOf := func(counts steering.Handshakes) result {
			h, now := NewTraffic(nil, func() {}), time.Unix(1, 0)
			for range 10 {
				h.add(Counts{Clients: map[netip.AddrPort]steering.Handshakes{web: counts}}, now, now.Add(measureEvery))
				now = now.Add(measureEvery)
			}
			return h.latest.Load().checks[handshakeCheck+Check(web.String())]
		}
		if a, b := resultOf(c.a), resultOf(c.b); (b.failed && !a.passed.IsZero()) != c.confirms {
			t.Errorf("%s: a has %+v, b has %+v", c.sentence, a, b)
		}
	}
}

func TestAHandshakeCancelsOnlyFaultsOfItsOwnPath(t *testing.T) {
	nat, other := netip.AddrPortFrom(web.Addr(), 0), netip.AddrPortFrom(web.Addr(), 80)
	for _, c := range []struct {
		broken, working netip.AddrPort
		fails           bool
	}{{web, nat, true}, {nat, web, true}, {web, other, false}, {nat, netip.AddrPortFrom(web.Addr().Next(), 0), false}} {
		h, now := NewTraffic(nil, func() {}), time.Unix(1, 0)
		for range 10 {
			h.add(Counts{Clients: map[netip.AddrPort]steering.Handshakes{
				c.broken: {Flows: 0x3ff, SYNs: 10}, c.working: {Flows: 0x3ff, SYNs: 10, Completed: 10},
			}}, now, now.Add(measureEvery))
			now = now.Add(measureEvery)
		}
		if got := h.latest.Load().checks[handshakeCheck+Check(targetName(c.broken))].failed; got != c.fails {
			t.Errorf("while %s works, the check of %s fails: %t", c.working, c.broken, got)
		}
	}
}

func TestOnlyAQuietStandaloneNodeReadsItsCountsLessOften(t *testing.T) {
	for _, c := range []struct {
		standalone     bool
		syns, readings uint64
	}{{false, 0, 20}, {true, 0, 5}, {true, 1, 17}} {
		synctest.Test(t, func(t *testing.T) {
			var readings uint64
			traffic := NewTraffic(func(bool) Counts {
				readings++
				return Counts{Clients: map[netip.AddrPort]steering.Handshakes{web: {SYNs: c.syns}}}
			}, func() {})
			traffic.Standalone = c.standalone
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second+time.Millisecond)
			defer cancel()
			if err := traffic.Run(ctx); err != nil || readings-1 != c.readings { // the first reading is discarded
				t.Errorf("%+v: %d readings, %v", c, readings-1, err)
			}
		})
	}
}
