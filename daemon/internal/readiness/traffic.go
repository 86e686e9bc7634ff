package readiness

import (
	"context"
	"maps"
	"math"
	"math/bits"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/words"
)

// Probes cannot cover every firewall, filter and route between a client and a worker. But a fault in any of them has
// the same symptom: SYNs arrive, and no handshake completes. Likewise, any fault between a worker and a pool makes the
// worker's connections fail.
//
// A SYN flood has that symptom too, if no real client connects. Four rules keep a flood from withdrawing a node:
//   - A peer confirms the fault only if most of its own handshakes complete. A flood prevents that, because the secret
//     hash spreads it over all nodes.
//   - Several different flows must fail. A flood of just a few flows could miss the peer.
//   - The peer's successful handshakes must come from different flows. Otherwise an attacker could repeat one flow,
//     which always reaches the same peer.
//   - A node reports no fault while handshakes complete at any of its VIPs. Otherwise an attacker could stage a fault
//     at a listener that has no real clients. Listeners and NAT services count separately; see trafficPath.
const (
	stallMemory = 10 * time.Second // how long an unsuccessful attempt counts towards a fault
	stallAfter  = 2 * time.Second  // how long after the first SYN a missing handshake counts as a fault
	faultFlows  = 8
	// faultConnects is how many backend connections must fail for a fault. It is lower than faultFlows, because an
	// attacker cannot make these connections fail.
	faultConnects = 3
	manyConnects  = 8 // with this many failures, wait only measureEvery instead of stallAfter
	// successMemory is how long one success of real traffic outweighs a pool's failed health checks.
	successMemory = 3 * time.Second
	// It takes less evidence to show a problem in the status than to withdraw the node. It is enough that problemFlows
	// flows stall and retransmit their SYNs. Real clients retransmit, whereas scanners do not. A quiet site may not see
	// that many clients within stallMemory, so these flows are remembered for passMemory.
	problemFlows, synsPerFlow = 3, 2

	// A check passes after this many handshakes, provided that they make up passShare of the SYNs and come from enough
	// different flows; see isSpread.
	passHandshakes = 8
	passShare      = 0.75
	passMemory     = time.Minute
	trafficSettle  = 3 * time.Second

	// Reading the counts may take at most 1/loadShare of the time, which matters in large configurations.
	loadShare = 20
	maxPause  = 2 * time.Second // longest time between readings, even after a very slow one

	// A withdrawal takes three readings in a row: this node sees the fault, a peer sees success, and this node still
	// sees the fault. Clients fail in the meantime. So when a fault is first suspected, the next 16 readings are taken
	// at this shorter interval.
	hurriedEvery, hurriedReadings = 125 * time.Millisecond, 16
)

// handshakeFix says what to check if the targets, as targetName names them, complete no handshake.
func handshakeFix(targets ...string) string {
	const replies = "check the route of replies (ip route get CLIENT from VIP; rp_filter), and let the switch port send from the VIP"
	if slices.ContainsFunc(targets, func(t string) bool { return !strings.HasSuffix(t, natSuffix) }) {
		return "permit the port in the firewall of the host, " + replies
	}
	// NAT bypasses the host's firewall.
	return "check the backends and any tc filter that the node's status names; then " + replies
}

// Counts summarises a node's traffic during one interval.
type Counts struct {
	// Clients counts the handshakes by listener address. An entry with port 0 covers the NAT services of that VIP.
	Clients map[netip.AddrPort]steering.Handshakes
	Pools   map[string]PoolCounts
}

// PoolCounts counts a pool's attempts by outcome. Reached counts those that got through to a backend, even if the
// backend replied with an error. Unconnected counts those that failed to connect.
type PoolCounts struct{ Reached, Unconnected uint64 }

// Traffic compares the attempts of real clients with their successes. A node without a cluster uses a Traffic in place
// of a Controller. All methods may be called concurrently.
type Traffic struct {
	// Standalone means that the node has no cluster from which it could withdraw. So while it has no traffic, it reads the
	// counts only every maxPause. Set it before Run.
	Standalone bool

	take           func(pending bool) Counts
	changed        func()
	hurries        chan struct{} // see hurry
	hurriedReading chan struct{} // signalled after each hurried reading

	history map[Check]intervals // owned by Run
	latest  atomic.Pointer[trafficResults]
}

// interval counts the attempts (SYNs) and successes (Completed) between two readings. For a pool, Flows is unused.
type interval struct {
	steering.Handshakes
	began, ended time.Time
}

// intervals lists the recent intervals with traffic, oldest first.
type intervals []interval

// trafficResults is immutable.
type trafficResults struct {
	checks  map[Check]result
	stalled []string // sorted
}

// NewTraffic returns a Traffic that uses two callbacks:
//   - take(pending) must return the counts since its previous call. If pending is false, no earlier handshake can still
//     complete. The callback then needs to read the handshake counts only if a new SYN has arrived.
//   - changed() is called whenever the result of the State method changes.
func NewTraffic(take func(pending bool) Counts, changed func()) *Traffic {
	t := &Traffic{
		take: take, changed: changed, hurries: make(chan struct{}, 1), hurriedReading: make(chan struct{}, 1),
		history: map[Check]intervals{},
	}
	t.latest.Store(&trafficResults{})
	return t
}

// Run reads the counts until ctx ends.
func (t *Traffic) Run(ctx context.Context) error {
	t.take(true) // discard the counts from before the start
	last, hurried := time.Now(), 0
	var took time.Duration
	for {
		pause := measureEvery
		if hurried > 0 {
			pause = hurriedEvery
		}
		pause = min(max(pause, loadShare*took), maxPause)
		select {
		case <-ctx.Done():
			return nil
		case <-t.hurries:
			hurried = hurriedReadings
			continue
		case <-t.nextReading(pause, last):
		}
		now := time.Now()
		t.add(t.take(t.isPending(now)), last, now)
		last, took = now, time.Since(now)
		if hurried > 0 {
			hurried--
			signal(t.hurriedReading)
		}
	}
}

// nextReading returns a channel that fires about a pause after the last reading. A quiet node shares its wake-ups with
// other tasks.
func (t *Traffic) nextReading(pause time.Duration, last time.Time) <-chan time.Time {
	switch {
	case len(t.history) > 0 || pause != measureEvery:
		return time.After(pause - time.Since(last))
	case t.Standalone:
		return pace.After(maxPause)
	}
	return pace.After(measureEvery)
}

// hurry makes the next readings follow sooner.
func (t *Traffic) hurry() { signal(t.hurries) }

// isPending reports whether an attempt may still succeed.
func (t *Traffic) isPending(now time.Time) bool {
	for _, all := range t.history {
		if len(all.after(all.lastSuccess()).after(now.Add(-stallMemory))) > 0 {
			return true
		}
	}
	return false
}

// add records the counts of an interval, and replaces the results.
func (t *Traffic) add(counts Counts, began, now time.Time) {
	record := func(c Check, h steering.Handshakes) {
		if h != (steering.Handshakes{}) {
			t.history[c] = append(t.history[c], interval{h, began, now})
		}
	}
	for at, h := range counts.Clients {
		record(handshakeCheck+Check(targetName(at)), h)
	}
	for pool, c := range counts.Pools {
		record(connectCheck+Check(pool), steering.Handshakes{SYNs: c.Reached + c.Unconnected, Completed: c.Reached})
	}
	next, served := &trafficResults{checks: map[Check]result{}}, t.lastHandshakes()
	for c, all := range t.history {
		at, isListener := strings.CutPrefix(string(c), string(handshakeCheck))
		memory := stallMemory
		if isListener {
			memory = passMemory
		}
		all = all.after(now.Add(-memory))
		t.history[c] = all
		switch {
		case len(all) == 0:
			delete(t.history, c)
		case isListener:
			next.checks[c] = all.judgeHandshakes(served[c.path()], now)
			if all.judgeHandshakes(all.lastSuccess(), now).failed || all.clientsRepeat(now) {
				next.stalled = append(next.stalled, at)
			}
		default:
			next.checks[c] = all.judgePool(now)
			if next.checks[c].unanswered > 0 && t.latest.Load().checks[c].unanswered == 0 {
				t.hurry()
			}
		}
	}
	slices.Sort(next.stalled)
	before := t.latest.Swap(next)
	if !slices.Equal(before.stalled, next.stalled) {
		t.changed()
	}
}

// trafficPath is the way of a connection through the node. XDP forwards packets past the host's firewall and sockets,
// so a success on one path says nothing about the other.
type trafficPath int

const (
	throughSockets trafficPath = iota
	throughXDP
)

const natSuffix = " (NAT)" // ends the name of the check for a VIP's NAT services

func (c Check) path() trafficPath {
	if strings.HasSuffix(string(c), natSuffix) {
		return throughXDP
	}
	return throughSockets
}

// lastHandshakes returns when a client last connected to any VIP, by path. It skips listeners that have completed handshakes
// but counted no SYNs. Their clients are on this host, or connect to one of the host's own addresses rather than to a VIP.
func (t *Traffic) lastHandshakes() (last [throughXDP + 1]time.Time) {
	for c, all := range t.history {
		if at := all.lastSuccess(); at.After(last[c.path()]) && all.sum().Flows != 0 {
			last[c.path()] = at
		}
	}
	return last
}

// judgeHandshakes evaluates a listener. The argument `succeeded` is the time of the last completed handshake. Only SYNs
// that arrived later count against the listener.
func (all intervals) judgeHandshakes(succeeded, now time.Time) result {
	failing := all.after(succeeded).after(now.Add(-stallMemory))
	r := failing.judge(bits.OnesCount64(failing.sum().Flows) >= faultFlows, stallAfter, now)
	overdue := failing[:len(failing)-len(failing.after(now.Add(-measureEvery)))]
	r.succeeded, r.unanswered = succeeded, bits.OnesCount64(overdue.sum().Flows)
	// The check passes only if SYNs were counted along with the handshakes. A handshake without a counted SYN proves
	// nothing, because its client is on this host, or the node has no XDP program to count SYNs.
	if sum, began := all.lastSuccesses(passHandshakes); sum.SYNs >= passHandshakes/2 && mostlySucceed(sum) && isSpread(sum) {
		r.passed = began
	}
	return r
}

// judgePool evaluates a pool. An overloaded pool drops connections from all nodes at random, so a node that loses
// many of its own connections must not confirm a peer's fault.
func (all intervals) judgePool(now time.Time) result {
	failing := all.after(all.lastSuccess())
	count, wait := int(failing.sum().SYNs), stallAfter
	if count >= manyConnects {
		wait = measureEvery
	}
	r := failing.judge(count >= faultConnects, wait, now)
	r.succeeded, r.unanswered = all.lastSuccess(), count
	r.doubtful = !mostlySucceed(all.sum()) || !mostlySucceed(all.after(now.Add(-stallAfter)).sum())
	if sum, began := all.lastSuccesses(faultConnects); sum.Completed == sum.SYNs {
		r.passed = began
	}
	return r
}

// judge evaluates intervals that contain no success. The check fails if the caller has seen enough failed attempts
// (`enough`), and the first interval ended at least `wait` ago.
func (all intervals) judge(enough bool, wait time.Duration, now time.Time) result {
	r := result{settle: trafficSettle}
	if enough && now.Sub(all[0].ended) >= wait {
		r.failed, r.stale = true, all[len(all)-1].ended
	}
	return r
}

// clientsRepeat reports whether several clients have repeated their SYNs since the last handshake.
func (all intervals) clientsRepeat(now time.Time) bool {
	failing := all.after(all.lastSuccess())
	flows := bits.OnesCount64(failing.sum().Flows)
	return failing.judge(flows >= problemFlows && failing.sum().SYNs >= uint64(synsPerFlow*flows), stallAfter, now).failed
}

// after returns the intervals that ended after a time.
func (all intervals) after(at time.Time) intervals {
	for len(all) > 0 && !all[0].ended.After(at) {
		all = all[1:]
	}
	return all
}

func (all intervals) sum() (sum steering.Handshakes) {
	for _, i := range all {
		sum = sum.Plus(i.Handshakes)
	}
	return sum
}

func (all intervals) lastSuccess() time.Time {
	for _, i := range slices.Backward(all) {
		if i.Completed > 0 {
			return i.ended
		}
	}
	return time.Time{}
}

// lastSuccesses adds up the newest intervals until they contain n successes. It returns the sum, and the time when the
// oldest of those intervals began. The time is zero if there are fewer than n successes.
func (all intervals) lastSuccesses(n uint64) (sum steering.Handshakes, began time.Time) {
	for _, i := range slices.Backward(all) {
		sum = sum.Plus(i.Handshakes)
		if sum.Completed >= n {
			return sum, i.began
		}
	}
	return sum, time.Time{}
}

func mostlySucceed(sum steering.Handshakes) bool {
	return float64(sum.Completed) >= passShare*float64(sum.SYNs)
}

// isSpread reports whether the handshakes come from mostly different flows. Each flow sets one of the 64 bits in Flows,
// so isSpread compares the number of set bits with the number expected if all flows differed.
func isSpread(sum steering.Handshakes) bool {
	expected := 64 * (1 - math.Pow(63.0/64, float64(max(sum.SYNs, sum.Completed))))
	return float64(bits.OnesCount64(sum.Flows)) >= passShare*expected
}

func targetName(at netip.AddrPort) string {
	if at.Port() == 0 {
		return at.Addr().String() + natSuffix
	}
	return at.String()
}

// measure copies the latest results into `results`. The map `wanted` holds the checks that fail on peers.
//
// A wanted check gets an empty result if this node has seen no traffic for it yet. That makes the tracker note the
// peer's report now, so that the next traffic to arrive can confirm the peer's fault.
func (t *Traffic) measure(wanted map[Check]bool, results map[Check]result) {
	for c := range wanted {
		if c.needsTraffic() {
			results[c] = result{settle: trafficSettle}
		}
	}
	maps.Copy(results, t.latest.Load().checks)
}

// State reports the VIPs that receive SYNs but complete no handshake. It sets only the Problems field.
func (t *Traffic) State() (s State) {
	if stalled := t.latest.Load().stalled; stalled != nil {
		s.Problems = []api.Problem{{Subject: api.AboutVIP.Named(words.SomeOf(stalled)),
			Text: "receives SYNs on this node, but completes no handshake",
			Do:   "unless this is a flood without real clients, " + handshakeFix(stalled...)}}
	}
	return s
}

// Wake does nothing, because the results depend on the traffic alone.
func (t *Traffic) Wake() {}
