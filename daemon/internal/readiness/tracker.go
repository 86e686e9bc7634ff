package readiness

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// Times and bounds of the tracker.
const (
	firstHoldDown = 5 * time.Second // without a fault, before a withdrawn node returns; it doubles if a cause repeats
	maxHoldDown   = 80 * time.Second
	forgetFlaps   = 10 * time.Minute // in service, after which the hold-down time is the first one again

	// A trial begins with 1/256 of the node's weight. While no client arrives, the share grows by trialGrowth after each
	// trialStep, so that a quiet site needs about as many connections for the verdict as a busy one.
	trialStep, trialGrowth = 4 * time.Second, 4
	trialFailures          = 2

	joinTime    = 2 * time.Second        // in which a new member may not reply to heartbeats yet
	reportAfter = 400 * time.Millisecond // for which a peer must be down: one more heartbeat

	maxFaults   = 256 // in a report
	maxConfirms = 4   // per member in a report
)

// State is the result for the node. It is immutable.
type State struct {
	Withdrawn bool
	// Excluded is set if the node is withdrawn because the others have gone on without it.
	Excluded bool
	// Trial is the part of its weight, in units of 1/steering.TrialScale, with which a withdrawn node tests whether it works again.
	Trial int
	// Unlinked is set if a peer reaches the clients and this node does not, even if too many have that fault for all to withdraw.
	Unlinked bool
	// Kept lists the VIPs that a withdrawn node still announces, because no node in service is sure to announce them.
	Kept []netip.Addr
	// LocalOnly: new connections stay on this node, because a member that has rows cannot take them.
	LocalOnly      bool
	WithdrawnPeers []string // sorted
	Problems       []api.Problem
}

// input is what a node observes at one time.
type input struct {
	excluded     bool // see View
	standby      bool
	vips         []netip.Addr
	probeTargets []netip.Addr
	peers        map[string]peer // the other members that are not dead
	results      map[Check]result
}

// peer is another member.
type peer struct {
	report       report
	weighted     bool // it has rows in the current epoch
	unresponsive bool // it serves, but does not answer gossip
	supervised   bool // its heartbeats show that its supervisor runs
	down         bool // it does not reply to the heartbeats of this node
}

// result is the state of a check on this node.
type result struct {
	failed   bool
	indirect bool   // a failure only means that something has not replied
	doubtful bool   // the check has not failed, but goes too badly to confirm the fault of a peer
	detail   string // what a failed check has found
	// stale: the last failed probe of a pool began at this time, so the fault may have ended; zero: the result is current.
	stale  time.Time
	passed time.Time // start of the last measurement, if it has passed
	// settle bounds how much later than this node another one can detect the end of a fault that both have.
	settle time.Duration

	// The rest is for checks that need traffic.
	succeeded  time.Time // the last success
	unanswered int       // recent attempts since then, except those that may still succeed
}

// peerFault is a fault in the report of a member.
type peerFault struct {
	member string
	check  Check
}

// tracker turns the inputs of a node into its report and state. It has no clock and no I/O.
type tracker struct {
	self    string
	started time.Time

	failing   map[Check]time.Time     // since when
	failed    map[Check]time.Time     // when last, for the checks of the last input
	received  map[peerFault]time.Time // when this node first read each
	confirmed map[Check]time.Time     // since when each fault of this node is a reason to withdraw
	listed    map[string]time.Time    // since when each peer is a live member
	down      map[string]time.Time    // since when each does not reply to heartbeats

	withdrawn              bool
	suspicion              Check // see report
	trial                  int   // see State
	trialBegan, trialGrown time.Time
	lastCause              time.Time      // of the withdrawal
	returned               time.Time      // end of the last withdrawal
	holdDown               time.Duration  // of the current or last withdrawal
	causes                 map[Check]bool // of the withdrawals since the hold-down time was the first one, at most maxFaults
}

// newTracker returns the tracker of a node. withdrawn is the state of the previous process, which lasts for the hold-down
// time, in which the new one measures.
func newTracker(self string, withdrawn bool, now time.Time) *tracker {
	return &tracker{self: self, started: now, withdrawn: withdrawn, lastCause: now, holdDown: firstHoldDown, causes: map[Check]bool{}}
}

// step applies an input. fresh lists the checks that a peer has just reported or confirmed, which this node should repeat soon.
func (t *tracker) step(in input, now time.Time) (own report, s State, fresh []Check) {
	own = report{Standby: in.standby, Withdrawn: t.withdrawn, Suspicion: t.suspicion, VIPs: in.vips, ProbeTargets: in.probeTargets}
	own.Faults, own.Unreachable = t.faults(in, now), t.unreachable(in, now)
	for _, c := range slices.Sorted(maps.Keys(own.Faults)) {
		if in.results[c].indirect || c.needsTraffic() {
			own.Indirect = append(own.Indirect, c)
		}
	}
	own.Confirms, fresh = t.confirmations(in, now)

	candidates := reports{t.self: own} // also on standby, so that a broken node starts as withdrawn
	for name, p := range in.peers {
		if !p.report.Standby {
			candidates[name] = p.report
		}
	}
	out := decide(candidates)
	causes, unreachable := out[t.self], candidates.unreachableFrom(t.self)
	if slices.Contains(causes, tunnelCheck) && len(unreachable)+len(candidates.notReaching(t.self)) == 0 {
		causes = nil // the peers may be dead, or beyond a partition
	}
	lasts, again := t.outlasts(causes, in, now)
	var serving []string
	for name := range candidates {
		if p := in.peers[name]; p.weighted && !p.report.Withdrawn && out[name] == nil {
			serving = append(serving, name)
		}
	}
	// A node withdraws only while another one has rows, and returns at once if it is the last or if too many are suspected.
	switch {
	case serving != nil && in.excluded: // no peer could confirm that
		t.withdraw(configCheck, false, now)
	case serving == nil, t.suspicion != "" && out[t.self] == nil:
		t.restore(now)
	case lasts && causes[0] != t.suspicion:
		t.withdraw(causes[0], own.isIndirect(causes[0]), now)
	case t.suspicion.needsTraffic():
		t.advanceTrial(in.results[t.suspicion], now)
	case lasts, in.results[t.suspicion].failed:
		t.lastCause = now
	case now.Sub(t.lastCause) >= t.holdDown:
		t.restore(now)
	}

	own.Withdrawn, own.Suspicion = t.withdrawn, t.suspicion
	candidates[t.self] = own
	s = State{Withdrawn: t.withdrawn, Trial: t.trial, LocalOnly: keepsConnections(own, in, serving, unreachable)}
	s.Unlinked = slices.ContainsFunc(candidates.confirmed(t.self), func(c Check) bool { return c.severity() == lostLink })
	if t.withdrawn {
		s.Kept, s.Excluded = lackedBy(in, serving), in.excluded
	}
	for _, name := range slices.Sorted(maps.Keys(in.peers)) {
		if r := in.peers[name].report; r.Withdrawn && !r.Standby {
			s.WithdrawnPeers = append(s.WithdrawnPeers, name)
		}
	}
	s.Problems = t.problems(candidates, out, s)
	return own, s, append(fresh, again...)
}

// outlasts reports whether a cause has outlasted its confirmation. Only this node may have probed during a short outage of a
// pool, and then its peers confirm a fault that has ended. again lists the causes that need a new probe for that.
func (t *tracker) outlasts(causes []Check, in input, now time.Time) (lasts bool, again []Check) {
	confirmed := map[Check]time.Time{}
	for _, c := range causes {
		confirmed[c] = cmp.Or(t.confirmed[c], now)
		if stale := in.results[c].stale; t.withdrawn || stale.IsZero() || stale.After(confirmed[c]) {
			lasts = true
		} else if t.confirmed[c].IsZero() {
			again = append(again, c)
		}
	}
	t.confirmed = confirmed
	return lasts, again
}

// withdraw takes the node out of service, or records another cause if it is out already.
func (t *tracker) withdraw(cause Check, indirect bool, now time.Time) {
	t.lastCause, t.suspicion, t.trial = now, "", 0
	if indirect {
		t.suspicion = cause
	}
	if t.withdrawn {
		return
	}
	t.withdrawn = true
	if t.returned.IsZero() || now.Sub(t.returned) >= forgetFlaps {
		t.holdDown, t.causes = firstHoldDown, map[Check]bool{}
	} else if t.causes[cause] || len(t.causes) >= maxFaults {
		t.holdDown = min(2*t.holdDown, maxHoldDown)
	}
	if len(t.causes) < maxFaults {
		t.causes[cause] = true
	}
}

// restore returns a withdrawn node to service.
func (t *tracker) restore(now time.Time) {
	if t.withdrawn {
		t.withdrawn, t.returned, t.suspicion, t.trial = false, now, "", 0
	}
}

// advanceTrial decides about a node whose fault only clients can reveal. The node withdrew because no attempt succeeded, so
// one success returns it. It also returns if no client has arrived by the time that its share is full.
func (t *tracker) advanceTrial(r result, now time.Time) {
	switch {
	case t.trial == 0 && r.unanswered > 0: // earlier failures must not count against the trial
		t.lastCause = now
	case t.trial == 0:
		if now.Sub(t.lastCause) >= t.holdDown {
			t.trial, t.trialBegan, t.trialGrown = 1, now, now
		}
	case r.succeeded.After(t.trialBegan):
		t.restore(now)
	case r.unanswered >= trialFailures:
		t.trial, t.lastCause, t.holdDown = 0, now, min(2*t.holdDown, maxHoldDown)
	case r.unanswered == 0 && now.Sub(t.trialGrown) >= trialStep:
		t.trial, t.trialGrown = trialGrowth*t.trial, now
		if t.trial >= steering.TrialScale {
			t.restore(now)
		}
	}
}

// faults returns the failing checks. Beyond maxFaults it keeps the newest, because old ones may be those of pools that are
// dead for all nodes. A withdrawn node has no traffic to judge, so it keeps the verdict for which it withdrew.
func (t *tracker) faults(in input, now time.Time) map[Check]string {
	failing, failed := map[Check]time.Time{}, map[Check]time.Time{}
	for c, r := range in.results {
		if r.failed && !(t.withdrawn && c.needsTraffic()) {
			failing[c] = cmp.Or(t.failing[c], now)
		}
		if r.failed || r.doubtful {
			failed[c] = now
		} else if at, has := t.failed[c]; has {
			failed[c] = at
		}
	}
	t.failing, t.failed = failing, failed
	checks := slices.SortedFunc(maps.Keys(failing), func(a, b Check) int {
		return cmp.Or(cmp.Compare(b.severity(), a.severity()), failing[b].Compare(failing[a]), cmp.Compare(a, b))
	})
	faults := map[Check]string{}
	for _, c := range checks[:min(len(checks), maxFaults)] {
		faults[c] = in.results[c].detail
	}
	if t.suspicion.needsTraffic() {
		faults[t.suspicion] = ""
	}
	return faults
}

// unreachable returns the members that have not replied to heartbeats for some time, sorted.
func (t *tracker) unreachable(in input, now time.Time) (names []string) {
	listed, down := map[string]time.Time{}, map[string]time.Time{}
	for name, p := range in.peers {
		listed[name] = cmp.Or(t.listed[name], now)
		if !p.down {
			continue
		}
		down[name] = cmp.Or(t.down[name], now)
		if now.Sub(listed[name]) >= joinTime && now.Sub(down[name]) >= reportAfter {
			names = append(names, name)
		}
	}
	t.listed, t.down = listed, down
	slices.Sort(names)
	return names
}

// confirmations returns the faults of each peer that this node does not have. It needs a measurement that began after the
// report arrived, because the peer may have been the first to detect a common fault. And the check must have passed for
// some time, because the peer may be the last to detect the end of one.
func (t *tracker) confirmations(in input, now time.Time) (confirms map[string][]Check, fresh []Check) {
	confirms = map[string][]Check{}
	received := map[peerFault]time.Time{}
	for name, p := range in.peers {
		var checks []Check
		for c := range p.report.Faults {
			f := peerFault{name, c}
			r, measured := in.results[c]
			if !measured {
				continue // it counts as fresh when this node has the check, so that a probe follows
			}
			received[f] = cmp.Or(t.received[f], now)
			if r.failed {
				continue
			}
			if t.received[f].IsZero() {
				fresh = append(fresh, c)
			}
			if r.passed.After(received[f]) && now.Sub(cmp.Or(t.failed[c], t.started)) >= r.settle {
				checks = append(checks, c)
			}
		}
		slices.SortFunc(checks, bySeverity)
		checks = checks[:min(len(checks), maxConfirms)]
		if slices.Contains(p.report.Unreachable, t.self) {
			checks = append(checks, tunnelCheck)
		}
		if len(checks) > 0 {
			confirms[name] = checks
		}
	}
	t.received = received
	return confirms, fresh
}

// keepsConnections reports whether a member in service cannot take connections from this node: the tunnel to it is broken, or
// both have lost a link, perhaps in different networks.
func keepsConnections(own report, in input, serving, unreachable []string) bool {
	_, unlinked := own.Faults[linkCheck]
	return slices.ContainsFunc(serving, func(name string) bool {
		_, too := in.peers[name].report.Faults[linkCheck]
		return slices.Contains(unreachable, name) || unlinked && too
	})
}

// lackedBy returns the VIPs of this node that none of some peers can serve. A peer without a report has all.
// An unresponsive one has none, because routers drop the routes of a stopped supervisor. For an excluded node, all peers
// look like that, so it goes by their heartbeats.
func lackedBy(in input, names []string) (vips []netip.Addr) {
	for _, vip := range in.vips {
		served := slices.ContainsFunc(names, func(name string) bool {
			if p := in.peers[name]; p.unresponsive && !(in.excluded && p.supervised) {
				return false
			}
			theirs := in.peers[name].report.VIPs
			_, has := slices.BinarySearchFunc(theirs, vip, netip.Addr.Compare)
			return has || theirs == nil
		})
		if !served {
			vips = append(vips, vip)
		}
	}
	return vips
}
