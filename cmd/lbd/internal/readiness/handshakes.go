package readiness

import (
	"context"
	"maps"
	"math"
	"math/bits"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/cmd/internal/words"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// No list of probes covers all firewalls, filters and routes between a client and a worker. But all of them have one result:
// SYNs arrive, and no handshake completes.
//
// A flood of SYNs has that result as well, if no real client connects. The secret hash spreads its flows over all nodes, so a
// peer confirms the fault only if most of its own SYNs complete. A flood of a few flows may miss that peer, so a fault needs
// several flows. And all handshakes of one flow reach one peer, so those that confirm must be of different flows.
const (
	// stallMemory is how long a SYN counts. A withdrawn node gets none, so its fault ends after this time.
	stallMemory = 10 * time.Second
	stallAfter  = 2 * time.Second // from the first SYN without a handshake
	faultFlows  = 8
	// The status has a problem with fewer flows if their clients repeat the SYNs, as scanners do not. These count
	// for passMemory, because a quiet site has no three clients within stallMemory.
	problemFlows, synsPerFlow = 3, 2

	// A check passes with this many handshakes, if they are passShare of the SYNs, and of that share of different flows.
	passHandshakes  = 8
	passShare       = 0.75
	passMemory      = time.Minute
	handshakeSettle = 3 * time.Second
)

const handshakeFix = "permit the port in the firewall of the host, check the route of replies (ip route get CLIENT from VIP; rp_filter), " +
	"and let the switch port send from the VIP; for NAT, also check the backends"

// Handshakes compares the SYNs that a node receives with the handshakes that it completes. A node without a cluster uses it
// in place of a Controller. All methods may be called concurrently.
type Handshakes struct {
	take    func(pending bool) map[netip.AddrPort]steering.Handshakes
	changed func()

	history map[netip.AddrPort][]handshakeCounts // oldest first; owned by Run
	latest  atomic.Pointer[handshakeResults]
}

// handshakeCounts are those of one interval.
type handshakeCounts struct {
	steering.Handshakes
	began, ended time.Time
}

// handshakeResults is immutable.
type handshakeResults struct {
	checks  map[Check]result
	stalled []string // sorted
}

// NewHandshakes returns a Handshakes. take returns the counts since its last call, by listener, and with the port 0 for the NAT services of a
// VIP. Unless pending is set, it may omit handshakes while no SYN arrives. changed is called after each change of State.
func NewHandshakes(take func(pending bool) map[netip.AddrPort]steering.Handshakes, changed func()) *Handshakes {
	h := &Handshakes{take: take, changed: changed, history: map[netip.AddrPort][]handshakeCounts{}}
	h.latest.Store(&handshakeResults{})
	return h
}

// Run reads the counts until ctx ends.
func (h *Handshakes) Run(ctx context.Context) error {
	h.take(true) // these are from before the start
	last := time.Now()
	for pause := measureEvery; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
		now := time.Now()
		h.add(h.take(h.isPending(now)), last, now)
		last, pause = now, max(measureEvery, loadShare*time.Since(now))
	}
}

// isPending reports whether a handshake may still complete.
func (h *Handshakes) isPending(now time.Time) bool {
	for _, intervals := range h.history {
		if sum, _ := sinceLastHandshake(intervals, now, stallMemory); sum.SYNs > 0 {
			return true
		}
	}
	return false
}

// add records the counts of an interval, and replaces the results.
func (h *Handshakes) add(counts map[netip.AddrPort]steering.Handshakes, began, now time.Time) {
	for at, c := range counts {
		if c != (steering.Handshakes{}) {
			h.history[at] = append(h.history[at], handshakeCounts{c, began, now})
		}
	}
	next := &handshakeResults{checks: map[Check]result{}}
	for at, intervals := range h.history {
		intervals = slices.DeleteFunc(intervals, func(c handshakeCounts) bool { return now.Sub(c.ended) > passMemory })
		if h.history[at] = intervals; len(intervals) == 0 {
			delete(h.history, at)
			continue
		}
		sum, first := sinceLastHandshake(intervals, now, stallMemory)
		failed := bits.OnesCount64(sum.Flows) >= faultFlows && now.Sub(first) >= stallAfter
		if failed || clientsRepeat(intervals, now) {
			next.stalled = append(next.stalled, targetName(at))
		}
		next.checks[handshakeCheck+Check(targetName(at))] = result{
			failed: failed, detail: targetName(at), passed: passedSince(intervals), settle: handshakeSettle,
		}
	}
	slices.Sort(next.stalled)
	if before := h.latest.Swap(next); !slices.Equal(before.stalled, next.stalled) {
		h.changed()
	}
}

// clientsRepeat reports whether several clients have repeated their SYNs since the last handshake.
func clientsRepeat(intervals []handshakeCounts, now time.Time) bool {
	sum, first := sinceLastHandshake(intervals, now, passMemory)
	flows := bits.OnesCount64(sum.Flows)
	return flows >= problemFlows && sum.SYNs >= uint64(synsPerFlow*flows) && now.Sub(first) >= stallAfter
}

// sinceLastHandshake returns the sum of the recent intervals after the last one with a handshake, and the end of the first of them.
func sinceLastHandshake(intervals []handshakeCounts, now time.Time, memory time.Duration) (sum steering.Handshakes, first time.Time) {
	for _, c := range slices.Backward(intervals) {
		if c.Completed > 0 || now.Sub(c.ended) > memory {
			break
		}
		sum, first = sum.Plus(c.Handshakes), c.ended
	}
	return sum, first
}

// passedSince returns since when the last passHandshakes have completed. The time is zero if there are fewer, or too many SYNs.
func passedSince(intervals []handshakeCounts) time.Time {
	var sum steering.Handshakes
	for _, c := range slices.Backward(intervals) {
		if sum = sum.Plus(c.Handshakes); sum.Completed < passHandshakes {
			continue
		}
		// Without SYNs, the clients are on this host, or the node has no XDP program.
		if sum.SYNs >= passHandshakes/2 && float64(sum.Completed) >= passShare*float64(sum.SYNs) && isSpread(sum) {
			return c.began
		}
		break
	}
	return time.Time{}
}

// isSpread reports whether the flows have set about as many of the 64 bits as different ones would.
func isSpread(sum steering.Handshakes) bool {
	expected := 64 * (1 - math.Pow(63.0/64, float64(max(sum.SYNs, sum.Completed))))
	return float64(bits.OnesCount64(sum.Flows)) >= passShare*expected
}

func targetName(at netip.AddrPort) string {
	if at.Port() == 0 {
		return at.Addr().String() + " (NAT)"
	}
	return at.String()
}

// measure adds the last results. With wanted checks, it also adds those without traffic, so that the traffic
// after the report of a peer counts.
func (h *Handshakes) measure(wanted map[Check]bool, results map[Check]result) {
	for c := range wanted {
		if _, is := c.pool(handshakeCheck); is {
			results[c] = result{settle: handshakeSettle}
		}
	}
	maps.Copy(results, h.latest.Load().checks)
}

// State has the problem, if any.
func (h *Handshakes) State() (s State) {
	if stalled := h.latest.Load().stalled; stalled != nil {
		s.Problems = []api.Problem{{Subject: "VIP " + words.SomeOf(stalled), Text: "receives SYNs on this node, but completes no handshake",
			Do: "unless this is a flood without real clients, " + handshakeFix}}
	}
	return s
}

// Wake does nothing, because the results depend on the traffic alone.
func (h *Handshakes) Wake() {}
