package readiness

import (
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

// Faults summarises a node's own faults. Nodes that cannot gossip cannot confirm each other's faults, so they compare
// these summaries to decide which of them holds a VIP.
type Faults struct {
	// Score counts the faults in one byte for each severity, with the worst severity in the highest byte. So a fault that
	// two nodes share, such as a dead pool, does not hide a further fault on one of them.
	Score uint64
	Link  bool // a link or a gateway has failed
}

// scorer computes Faults from what a node can measure without clients. Only the holder of a VIP has clients, so their
// failures during a backend's restart would make any idle rival seem healthier.
//
// Failed handshakes at listeners do not depend on backends, and nothing else reveals a closed port. They only break a tie.
type scorer struct {
	// failed holds when the handshakes of each listener last failed. A node that has yielded its VIPs gets no traffic, and
	// would soon seem healthy. So while it has rivals, only a success ends such a fault.
	failed map[Check]time.Time
}

// These weights share the lowest byte of Faults.Score, so any other fault outweighs them.
const wantsNoTraffic, closedListener = 1, 2

func (c Check) isListener() bool {
	return strings.HasPrefix(string(c), string(handshakeCheck)) && c.path() == throughSockets
}

func (s *scorer) score(own report, in input, now time.Time) (f Faults) {
	if len(in.rivals) == 0 || s.failed == nil {
		s.failed = map[Check]time.Time{}
	}
	maps.DeleteFunc(s.failed, func(c Check, at time.Time) bool { return in.results[c].succeeded.After(at) })
	var counts [lostLink + 1]int
	for c := range own.Faults {
		if !c.needsTraffic() {
			counts[c.severity()]++
		} else if c.isListener() && s.failed[c].IsZero() && len(s.failed) < maxFaults {
			s.failed[c] = now
		}
	}
	counts[lostPool] += in.probeFaults
	if len(s.failed) > 0 {
		counts[healthy] += closedListener
	}
	if own.Standby || own.Withdrawn {
		counts[healthy] += wantsNoTraffic
	}
	for severity, count := range counts {
		f.Score |= uint64(min(count, math.MaxUint8)) << (8 * severity)
	}
	f.Link = counts[lostLink] > 0
	return f
}

// bypassAfterRemoval outlasts the row transition that removes a rival, with a margin for applying the new epoch. During
// the transition a SYN visits the previous owner first, and a rival without an address cannot relay it.
const bypassAfterRemoval = steering.TransitionFor + 2*time.Second

// rivalsToBypass returns the rivals that still own rows, because their XDP program answers heartbeats. That says nothing
// about the network stack above it. An excluded node has none, since it leaves the traffic to the majority.
func (t *tracker) rivalsToBypass(in input, now time.Time) (names []string) {
	ownedRows := map[string]time.Time{}
	for _, name := range in.rivals {
		p, lives := in.peers[name]
		// A supervisor that has just started creates no epoch yet, so even a dead rival may own rows.
		isMember := lives || slices.ContainsFunc(in.members, func(m steering.Member) bool { return m.Name == name })
		// A rival that can still send gossip seems alive from time to time.
		isCutOff := !lives || p.unresponsive || slices.Contains(t.bypassed, name)
		owned := t.ownedRows[name]
		if isMember {
			owned = now
		}
		if now.Before(owned.Add(bypassAfterRemoval)) && isCutOff && !in.excluded {
			names, ownedRows[name] = append(names, name), owned
		}
	}
	t.ownedRows = ownedRows
	return names
}
