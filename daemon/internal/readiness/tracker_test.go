package readiness

import (
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// confirmedBy returns the reports of healthy and broken nodes a, b, ...; the first one confirms all faults.
func confirmedBy(faults ...Check) reports {
	all := reports{"a": {Confirms: map[string][]Check{}}}
	for i, c := range faults {
		name := string(rune('b' + i))
		all[name] = (report{})
		if c != "" {
			all[name], all["a"].Confirms[name] = report{Faults: map[Check]string{c: ""}}, []Check{c}
		}
	}
	return all
}

// suspected is confirmedBy with indirect evidence.
func suspected(faults ...Check) reports {
	all := confirmedBy(faults...)
	for name, r := range all {
		r.Indirect = slices.Collect(maps.Keys(r.Faults))
		all[name] = r
	}
	return all
}

func TestTheRulesSelectTheNodesThatWithdraw(t *testing.T) {
	unreachable := func(tunnels string) reports {
		all := reports{"a": {}, "b": {}, "c": {}}
		for t := range strings.FieldsSeq(tunnels) {
			all[t[:1]] = report{Unreachable: append(all[t[:1]].Unreachable, t[1:])}
		}
		return all
	}
	for _, c := range []struct {
		sentence string
		all      reports
		want     string
	}{
		{"a fault needs a confirmation", reports{"a": {}, "b": {Faults: map[Check]string{linkCheck: ""}}}, ""},
		{"a confirmation needs a fault", reports{"a": {Confirms: map[string][]Check{"b": {linkCheck}}}, "b": {}}, ""},
		{"a check of a newer version counts for nothing", confirmedBy("future"), ""},
		{"one of three nodes can take over", confirmedBy(modelPool, xdpCheck), "bc"},
		{"a pool moves no traffic to less than a third", confirmedBy(modelPool, modelPool, modelPool, route4Check), "e"},
		{"one of two withdraws on indirect evidence", suspected(modelPool), "b"},
		{"a third does, the worst faults first", suspected(modelPool, modelPool, linkCheck, "", ""), "bd"},
		{"a fault of most nodes withdraws none", suspected(modelPool, modelPool), ""},
		{"missing links move any amount of traffic", confirmedBy(linkCheck, linkCheck, linkCheck, linkCheck), "bcde"},
		{"a gateway that is dead for all hides no other path", reports{
			"a": {Faults: map[Check]string{linkCheck: ""}, Confirms: map[string][]Check{"b": {pathCheck + "lan0"}}},
			"b": {Faults: map[Check]string{linkCheck: "", pathCheck + "lan0": ""}},
		}, "b"},
		{"an unreachable node", unreachable("ab cb"), "b"},
		{"a node that reaches no other", unreachable("ba bc"), "b"},
		{"one direction of one tunnel", unreachable("ca"), "a"},
		{"all tunnels", unreachable("ab ac ba bc ca cb"), ""},
	} {
		if got := strings.Join(slices.Sorted(maps.Keys(decide(c.all))), ""); got != c.want {
			t.Errorf("%s: %q withdraw, want %q", c.sentence, got, c.want)
		}
	}
}

func TestANodeThatRelapsesStaysWithdrawnForLonger(t *testing.T) {
	testenv.SkipIfShort(t)
	m := newModel(1, planted{})
	n := m.nodes[0]
	holdDown := func() time.Duration {
		n.unlinked = true
		m.run(2 * time.Second)
		n.unlinked = false
		began := m.now
		for n.state.Withdrawn && m.now.Sub(began) < time.Hour {
			m.run(time.Second)
		}
		return m.now.Sub(began)
	}
	var got []time.Duration
	for range 6 {
		got = append(got, holdDown())
	}
	m.run(forgetFlaps)
	if got := fmt.Sprint(append(got, holdDown())); got != "[5s 10s 20s 40s 1m20s 1m20s 5s]" {
		t.Errorf("the node returns after %s", got)
	}
}

func TestAnotherFaultIsNoRelapse(t *testing.T) {
	now := time.Unix(1, 0)
	tr := newTracker("a", false, now)
	var got []time.Duration
	for _, c := range []Check{linkCheck, xdpCheck, modelPool, xdpCheck, linkCheck, route4Check} {
		tr.withdraw(c, false, now)
		now, got = now.Add(tr.holdDown), append(got, tr.holdDown)
		tr.restore(now)
	}
	if got := fmt.Sprint(got); got != "[5s 5s 5s 10s 20s 20s]" {
		t.Errorf("the node returns after %s", got)
	}
}

func TestTheNextProcessStaysWithdrawnWhileItMeasures(t *testing.T) {
	m := newModel(1, planted{})
	n := m.nodes[0]
	m.cut(n, true, false)
	m.run(5 * time.Second)
	n.tracker, n.inbox = newTracker(n.name, true, m.now), map[string][]letter{}
	m.run(time.Minute)
	if n.changes != 1 || !n.state.Withdrawn {
		t.Errorf("%d changes, withdrawn: %t", n.changes, n.state.Withdrawn)
	}
}

func TestAWithdrawnNodeKeepsTheVIPsThatOnlyItHas(t *testing.T) {
	shared, sole := netip.MustParseAddr("192.0.2.10"), netip.MustParseAddr("192.0.2.11")
	now := time.Now()
	_, s, _ := newTracker("a", false, now).step(input{
		vips: []netip.Addr{shared, sole}, results: map[Check]result{modelPool: {failed: true}},
		peers: map[string]peer{
			"b": {weighted: true, report: report{VIPs: []netip.Addr{shared}, Confirms: map[string][]Check{"a": {modelPool}}}},
		},
	}, now)
	if !s.Withdrawn || !slices.Equal(s.Kept, []netip.Addr{sole}) || !strings.Contains(s.Problems[0].Text, "no backend of the pool app") {
		t.Errorf("%+v", s)
	}
}

func TestAReportHasTheNewestFaults(t *testing.T) {
	now, in := time.Now(), input{results: map[Check]result{}}
	for i := range 2 * maxFaults {
		in.results[Check(fmt.Sprint(poolCheck, "dead-", i))] = result{failed: true}
	}
	tracker := newTracker("a", false, now)
	tracker.step(in, now)
	in.results[poolCheck+"new"] = result{failed: true}
	own, _, _ := tracker.step(in, now.Add(time.Second))
	if _, has := own.Faults[poolCheck+"new"]; !has || len(own.Faults) != maxFaults {
		t.Errorf("%d faults, with the newest one: %t", len(own.Faults), has)
	}
}

func TestAnExcludedNodeWithdrawsWithoutAConfirmation(t *testing.T) {
	now, in := time.Now(), input{excluded: true, peers: map[string]peer{"b": {weighted: true}}}
	tracker := newTracker("a", false, now)
	if _, s, _ := tracker.step(in, now); !s.Withdrawn || !strings.Contains(s.Problems[0].Text, "gossip") {
		t.Errorf("while it is excluded: %+v", s)
	}
	in.excluded = false
	if _, s, _ := tracker.step(in, now.Add(firstHoldDown)); s.Withdrawn {
		t.Errorf("afterwards: %+v", s)
	}
}

func TestAWithdrawnNodeAnnouncesItsVIPsIfNoOtherSupervisorRuns(t *testing.T) {
	now, vips := time.Now(), []netip.Addr{netip.MustParseAddr("192.0.2.10")}
	for _, c := range []struct{ excluded, supervised bool }{{false, false}, {true, false}, {true, true}} {
		in := input{
			excluded: c.excluded, vips: vips, peers: map[string]peer{"b": {weighted: true, unresponsive: true, supervised: c.supervised}},
		}
		if _, s, _ := newTracker("a", true, now).step(in, now); !s.Withdrawn || slices.Equal(s.Kept, vips) == c.supervised {
			t.Errorf("%+v: %+v", c, s)
		}
	}
}

// The traffic history forgets a failure after stallMemory. That must not look like a site without clients.
func TestATrialDoesNotGrowAfterAFailure(t *testing.T) {
	now := time.Now()
	tr := newTracker("a", false, now)
	tr.withdraw(handshakeCheck, true, now)
	for i, step := range []struct{ unanswered, trial int }{{0, 1}, {0, trialGrowth}, {1, trialGrowth}, {1, trialGrowth}, {0, 0}} {
		now = now.Add(firstHoldDown)
		tr.advanceTrial(result{unanswered: step.unanswered}, now)
		if tr.trial != step.trial || !tr.withdrawn {
			t.Errorf("step %d: trial %d, withdrawn %t; want the trial %d", i, tr.trial, tr.withdrawn, step.trial)
		}
	}
}

// Clients arrive at random, so a trial that can expect n of them gets none with a probability of exp(-n).
func TestATrialRarelyMissesAllClientsOfASmallSite(t *testing.T) {
	const perSecond, peers = 5, 2
	now := time.Now()
	tr := newTracker("a", false, now)
	tr.withdraw(handshakeCheck, true, now)
	var expected float64
	for end := now.Add(40 * time.Second); tr.withdrawn && now.Before(end); {
		now = now.Add(time.Second)
		tr.advanceTrial(result{}, now)
		expected += perSecond * float64(tr.trial) / float64(tr.trial+peers*steering.TrialScale)
	}
	if missed := math.Exp(-expected); missed > 0.001 {
		t.Errorf("a broken node returns untested after %.1f %% of its trials", 100*missed)
	}
	if tr.withdrawn {
		t.Error("a node without clients is still withdrawn after 40 s")
	}
}
