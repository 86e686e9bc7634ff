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
	// firstHoldDown is how long a withdrawn node must be free of faults before it returns to service. This time, the
	// hold-down, doubles if the same fault recurs.
	firstHoldDown = 5 * time.Second
	maxHoldDown   = 80 * time.Second
	forgetFlaps   = 10 * time.Minute // time in service after which the hold-down resets to firstHoldDown

	// In a trial, a withdrawn node takes a little traffic to test whether it works again. The node starts with a share
	// of 1/256 of its weight. On a quiet site, such a small share may attract no client at all. So while no client
	// arrives, the share is multiplied by trialGrowth every trialStep. A quiet site then reaches a verdict after about
	// as many connections as a busy site.
	trialStep, trialGrowth = 4 * time.Second, 4
	trialFailures          = 2
	// lastTrialStep is how long the largest share waits for a client before the node returns untested. A broken node that
	// returns takes its VIPs back and fails clients until it withdraws again, so chance alone must rarely allow that.
	lastTrialStep = 16 * time.Second

	joinTime = 2 * time.Second // grace period in which a new member need not answer heartbeats
	// reportAfter is how long a peer must stay down before it is reported. That allows for one more heartbeat.
	reportAfter = 400 * time.Millisecond

	maxFaults   = 256 // per report
	maxConfirms = 4   // per member in a report
)

// State is the readiness decision for this node. It is immutable.
type State struct {
	Withdrawn bool
	// Excluded is set if the node is withdrawn because the other members have formed an epoch without this node.
	Excluded bool
	// Trial is the share of its full weight that a withdrawn node takes while testing whether it works again. The unit
	// is 1/steering.TrialScale.
	Trial int
	// Unlinked is set if a peer can reach the clients and this node cannot. Unlinked is set even if the node stays in
	// service because too many nodes have the same fault.
	Unlinked bool
	// Kept lists the VIPs that this node keeps announcing although it is withdrawn. It may be the only node that
	// announces them.
	Kept []netip.Addr
	// LocalOnly is set if new connections must stay on this node, because some member that owns rows cannot take them.
	LocalOnly      bool
	WithdrawnPeers []string // sorted
	// Rivals lists the peers that run, but divide the VIPs without this node. It is sorted.
	Rivals   []string
	Problems []api.Problem
}

// input is what a node observes at one time.
type input struct {
	excluded     bool // the other members have formed an epoch without this node
	standby      bool
	vips         []netip.Addr
	probeTargets []netip.Addr
	peers        map[string]peer   // the other members that are not dead
	members      []steering.Member // see View.Members
	results      map[Check]result
	rivals       []string // see View.Rivals
	crashes      int      // see View.Crashes
	probeFaults  int      // see poolProbes.faults
}

// peer is another member.
type peer struct {
	report       report
	weighted     bool // the member owns rows in the current epoch
	unresponsive bool // the member serves, but does not answer gossip
	supervised   bool // the member's heartbeats show that its supervisor runs
	down         bool // the member does not reply to this node's heartbeats
}

// result is the state of a check on this node.
type result struct {
	failed   bool
	indirect bool   // a failure means only that something did not reply
	doubtful bool   // the check has not failed, but is too unreliable here to confirm a peer's fault
	detail   string // what a failed check has found
	// Some failures are known only from an earlier probe, and may have ended since. The field stale then holds the time
	// when that probe started. It is zero if the result is current.
	stale  time.Time
	passed time.Time // when the last measurement started, if it passed
	// settle is how long the check must have been passing here before this node confirms a peer's fault. When an outage
	// of both nodes ends, this node may notice first. The delay gives the peer time to notice too.
	settle time.Duration

	// The remaining fields apply only to checks that need client traffic.
	succeeded  time.Time // when an attempt last succeeded
	unanswered int       // recent failed attempts since the last success; pending attempts do not count
}

// peerFault is a fault that a member has reported.
type peerFault struct {
	member string
	check  Check
}

// tracker turns a node's inputs into the node's report and state. A tracker has no clock and no I/O.
type tracker struct {
	self    string
	started time.Time

	failing   map[Check]time.Time     // when each failing check started to fail
	failed    map[Check]time.Time     // when each check was last seen failing or doubtful
	received  map[peerFault]time.Time // when this node first read each peer fault
	confirmed map[Check]time.Time     // when each of this node's faults became a reason to withdraw
	listed    map[string]time.Time    // when each peer became a live member
	down      map[string]time.Time    // when each peer stopped answering heartbeats
	bypassed  []string                // see rivalsToBypass
	ownedRows map[string]time.Time    // when each bypassed rival was last a member

	withdrawn              bool
	suspicion              Check  // the check that withdrew the node, if the evidence was indirect
	cause                  string // see report.Cause
	trial                  int    // the node's share of its weight during a trial; see State.Trial
	trialBegan, trialGrown time.Time
	trialFailed            bool           // an attempt has failed in the current trial
	lastCause              time.Time      // when there was last a reason to be withdrawn
	returned               time.Time      // when the last withdrawal ended
	holdDown               time.Duration  // hold-down time for the current or last withdrawal
	causes                 map[Check]bool // causes of withdrawals since holdDown was last reset; at most maxFaults
}

// newTracker returns a tracker. The argument `withdrawn` says whether the previous process was withdrawn. Such a
// withdrawal continues for the hold-down time, so that the new process has time to measure.
func newTracker(self string, withdrawn bool, now time.Time) *tracker {
	return &tracker{self: self, started: now, withdrawn: withdrawn, lastCause: now, holdDown: firstHoldDown, causes: map[Check]bool{}}
}

// step processes one input, and returns this node's report and state. The third result lists checks that this node
// should repeat soon. For each of them, a peer has just reported a fault of its own or confirmed a fault of this node.
func (t *tracker) step(in input, now time.Time) (own report, s State, fresh []Check) {
	own = report{Standby: in.standby, Withdrawn: t.withdrawn, Suspicion: t.suspicion, VIPs: in.vips, ProbeTargets: in.probeTargets}
	own.Faults, own.Unreachable = t.faults(in, now), t.unreachable(in, now)
	for _, c := range slices.Sorted(maps.Keys(own.Faults)) {
		if in.results[c].indirect || c.needsTraffic() {
			own.Indirect = append(own.Indirect, c)
		}
	}
	own.Confirms, fresh = t.confirmations(in, now)

	// Include this node even if it is on standby, so that a node that starts with a fault is withdrawn from the outset.
	candidates := reports{t.self: own}
	for name, p := range in.peers {
		if !p.report.Standby {
			candidates[name] = p.report
		}
	}
	out := decide(candidates)
	causes, unreachable := out[t.self], candidates.unreachableFrom(t.self)
	if slices.Contains(causes, tunnelCheck) && len(unreachable)+len(candidates.notReaching(t.self)) == 0 {
		// No peer has confirmed the broken tunnel by gossip. The peers may simply be dead, or on the other side of a
		// partition, so this is no reason to withdraw.
		causes = nil
	}
	lasts, again := t.outlasts(causes, in, now)
	var serving []string
	for name := range candidates {
		if p := in.peers[name]; p.weighted && !p.report.Withdrawn && out[name] == nil {
			serving = append(serving, name)
		}
	}
	// This node withdraws only while some peer is in service and owns rows. If no such peer is left, or if too many
	// nodes are under suspicion, this node goes back into service at once.
	switch {
	case serving != nil && in.excluded:
		// The other members have excluded this node. Withdraw without a confirmation, which no peer could give.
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

	switch {
	case !t.withdrawn:
		t.cause = ""
	case in.excluded:
		t.cause = excludedText
	case lasts:
		t.cause, _ = candidates.explain(t.self, causes)
	}
	own.Withdrawn, own.Suspicion, own.Cause, own.Crashes = t.withdrawn, t.suspicion, t.cause, in.crashes
	candidates[t.self] = own
	s = State{Withdrawn: t.withdrawn, Trial: t.trial, LocalOnly: keepsConnections(own, in, serving, unreachable)}
	t.bypassed = t.rivalsToBypass(in, now)
	if len(in.rivals) > 0 && !in.excluded {
		s.Rivals = in.rivals
	}
	s.LocalOnly = s.LocalOnly || t.bypassed != nil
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
	for _, name := range slices.Sorted(maps.Keys(in.peers)) {
		s.Problems = append(s.Problems, CrashProblems(name, in.peers[name].report.Crashes)...)
	}
	return own, s, append(fresh, again...)
}

// outlasts reports whether any of the given faults was still present after a peer had confirmed it. It also returns the
// faults that must be probed again to find out.
//
// A confirmation alone is no reason to withdraw. Suppose that a pool is down for a moment, and only this node probes it
// then. The peers probe later and find the pool working. So they confirm this node's fault, although it has already
// ended.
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

// withdraw takes the node out of service, or records the new cause if the node is already withdrawn.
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

// advanceTrial runs the next step of a trial. In a trial, a withdrawn node takes a small share of the traffic, because
// only real clients can show whether its fault has ended.
//
// The node withdrew because every attempt failed, so one success puts it back into service. While no client arrives,
// the share grows. If even the largest share attracts none, the node goes back into service too.
//
// The trial fails after trialFailures failed attempts. Even one failed attempt is enough, if no success follows for as
// long as the traffic history remembers it.
func (t *tracker) advanceTrial(r result, now time.Time) {
	switch {
	case t.trial == 0 && r.unanswered > 0:
		// Postpone the trial until the earlier failures have expired, so that they do not count against it.
		t.lastCause = now
	case t.trial == 0:
		if now.Sub(t.lastCause) >= t.holdDown {
			t.trial, t.trialBegan, t.trialGrown, t.trialFailed = 1, now, now, false
		}
	case r.succeeded.After(t.trialBegan):
		t.restore(now)
	case r.unanswered >= trialFailures, r.unanswered == 0 && t.trialFailed:
		t.trial, t.lastCause, t.holdDown = 0, now, min(2*t.holdDown, maxHoldDown)
	case r.unanswered > 0:
		t.trialFailed = true
	case trialGrowth*t.trial < steering.TrialScale && now.Sub(t.trialGrown) >= trialStep:
		t.trial, t.trialGrown = trialGrowth*t.trial, now
	case now.Sub(t.trialGrown) >= lastTrialStep:
		t.restore(now)
	}
}

// faults returns up to maxFaults failing checks. It prefers severe faults, and then new ones, because an old fault may
// just be a pool that is dead for all nodes.
//
// If the node withdrew because client traffic was failing, that fault stays in the result. A withdrawn node gets no
// traffic with which to measure it again.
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

// confirmations returns, for each peer, the peer's faults that this node does not share. Two conditions guard against
// confirming a fault that both nodes have:
//   - The passing measurement must have started after the report arrived, because the peer may simply have noticed the
//     fault first.
//   - The check must have been passing for its settle time, because the peer may simply be the last to notice that the
//     fault has ended.
func (t *tracker) confirmations(in input, now time.Time) (confirms map[string][]Check, fresh []Check) {
	confirms = map[string][]Check{}
	received := map[peerFault]time.Time{}
	for name, p := range in.peers {
		var checks []Check
		for c := range p.report.Faults {
			f := peerFault{name, c}
			r, measured := in.results[c]
			if !measured {
				// This node has not run the check yet. Leave the fault out of `received`, so that a later call still
				// treats it as new and triggers a probe.
				continue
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

// keepsConnections reports whether this node must serve all new connections itself, instead of forwarding them. It must
// do so if forwarding to some member in service could fail, for either of two reasons:
//   - The tunnel to that member is broken.
//   - This node and that member have each lost a link, perhaps to different networks.
func keepsConnections(own report, in input, serving, unreachable []string) bool {
	_, unlinked := own.Faults[linkCheck]
	return slices.ContainsFunc(serving, func(name string) bool {
		_, too := in.peers[name].report.Faults[linkCheck]
		return slices.Contains(unreachable, name) || unlinked && too
	})
}

// lackedBy returns this node's VIPs that none of the named peers can serve. A peer without a report is assumed to serve
// all VIPs.
//
// A peer that does not answer gossip is assumed to serve no VIP. Its supervisor may have stopped, and routers then drop
// its routes. But if the cluster has excluded this node, unanswered gossip says nothing about the peer. In that case
// the peer still counts, as long as its heartbeats show that its supervisor runs.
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
