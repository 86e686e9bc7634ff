// Package readiness takes a node out of service that runs but cannot serve, for example because its switch port
// drops packets. Gossip still reports such a node as alive, so it would keep its share of the clients.
//
// A node withdraws if it has a fault on the path of the traffic and another node does not: it then gets no rows,
// replies to no ARP request and announces no route.
//
// Each node publishes a Report. A fault counts only after a peer has read the report, repeated the measurement,
// and confirmed that it passes there. So a fault that all nodes share, such as a dead pool, withdraws no node, in
// whatever order the nodes detect it; and neither does a crash or a partition, because these prevent the
// confirmation.
//
// Evidence is direct if the node knows its fault, such as a missing carrier or route. It is indirect if something has not
// replied, which overload causes as well. Since a withdrawal adds to the load of the other nodes, at most a third withdraw
// on indirect evidence.
//
// Start at decide, which has the rules. tracker.go adds time, and Controller measures. traffic.go judges the traffic itself.
//
// The daemon calls New and Controller.Run, and the node reads Controller.State after each Options.Changed.
package readiness

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// Check names a measurement. Equal names on two nodes are comparable.
type Check string

// The checks. Those of a pool or a path end with its name.
const (
	linkCheck      Check = "link"   // the interfaces and gateways towards clients work
	pathCheck      Check = "link "  // a part of linkCheck, see UplinkStatus
	route4Check    Check = "route4" // replies from IPv4 VIPs have a default route
	route6Check    Check = "route6"
	xdpCheck       Check = "xdp"      // every interface of the fast path has its program
	configCheck    Check = "config"   // it has the shared configuration
	poolCheck      Check = "pool "    // at least one backend is reachable
	workersCheck   Check = "workers"  // a thread accepts connections
	connectCheck   Check = "traffic " // the requests and connections of clients reach a backend of the pool
	nameCheck      Check = "name "    // a host name in a pool with balance: first has an address
	handshakeCheck Check = "tcp "     // a listener, or the NAT services of a VIP, complete handshakes
	tunnelCheck    Check = "tunnel"   // in Report.Confirms only: the node has read that it is unreachable
)

// pool returns the pool of a check, if the check is of a kind.
func (c Check) pool(kind Check) (name string, is bool) {
	rest, is := strings.CutPrefix(string(c), string(kind))
	name, _, _ = strings.Cut(rest, " ")
	return name, is
}

// needsTraffic reports whether only the traffic of clients can show that the fault has ended.
func (c Check) needsTraffic() bool {
	return strings.HasPrefix(string(c), string(handshakeCheck)) || strings.HasPrefix(string(c), string(connectCheck))
}

// severity orders faults by the share of the traffic that they affect.
type severity int

const (
	healthy severity = iota
	lostPool
	lostXDP
	lostConfig
	lostWorkers
	lostRoute
	lostLink
)

func (c Check) severity() severity {
	switch {
	case c == linkCheck, strings.HasPrefix(string(c), string(pathCheck)):
		return lostLink
	case c == route4Check, c == route6Check:
		return lostRoute
	case c == workersCheck:
		return lostWorkers
	case c == configCheck:
		return lostConfig
	case c == xdpCheck:
		return lostXDP
	case strings.HasPrefix(string(c), string(poolCheck)), strings.HasPrefix(string(c), string(nameCheck)), c.needsTraffic():
		return lostPool
	}
	return healthy // of a newer version
}

// report is the gossip record of a node. A node without one counts as healthy, and confirms nothing.
type report struct {
	Standby      bool               `json:"standby,omitempty"` // it drains or starts, so it cannot take over
	Withdrawn    bool               `json:"withdrawn,omitempty"`
	Faults       map[Check]string   `json:"faults,omitempty"`        // the failing checks, with what each has found
	Indirect     []Check            `json:"indirect,omitempty"`      // the faults for which it has only indirect evidence
	Suspicion    Check              `json:"suspicion,omitempty"`     // why it is withdrawn, if the evidence was indirect
	Unreachable  []string           `json:"unreachable,omitempty"`   // members that reply to gossip, but not to its heartbeats
	Confirms     map[string][]Check `json:"confirms,omitempty"`      // by member: its faults that this node does not have
	VIPs         []netip.Addr       `json:"vips"`                    // that it can serve, sorted
	ProbeTargets []netip.Addr       `json:"probe_targets,omitempty"` // see UplinkStatus
}

// reports has the reports of the live members that are not on standby, by name.
type reports map[string]report

// decision has the members that should take no traffic, with their reasons. A member whose list is empty has no
// confirmed fault now, but may stay withdrawn for its suspicion.
type decision map[string][]Check

// decide applies the rules. It is a function of the reports alone, so nodes with equal reports agree.
func decide(all reports) decision {
	out, severities := decision{}, map[string]severity{}
	suspects := all.suspects()
	for name, r := range all {
		out[name] = all.causes(name)
		if !slices.Contains(suspects, name) {
			out[name] = slices.DeleteFunc(out[name], r.isIndirect)
		}
		severities[name] = healthy
		if len(out[name]) > 0 {
			severities[name] = out[name][0].severity()
		}
	}
	tolerated := toleratedSeverity(slices.Sorted(maps.Values(severities)))
	rest := reports{}
	for name, s := range severities {
		if s <= tolerated {
			delete(out, name)
			rest[name] = all[name]
		}
	}
	for _, name := range rest.isolated() {
		if !slices.Contains(suspects, name) {
			if len(suspects) == all.maxSuspects() {
				continue
			}
			suspects = append(suspects, name)
		}
		out[name] = []Check{tunnelCheck}
	}
	for _, name := range suspects {
		if out[name] == nil && all[name].Suspicion != "" {
			out[name] = []Check{}
		}
	}
	return out
}

func (r report) isIndirect(c Check) bool { return c == tunnelCheck || slices.Contains(r.Indirect, c) }

// maxSuspects returns how many members may be withdrawn on indirect evidence: a third, or one of two.
func (all reports) maxSuspects() int { return max(1, len(all)/3) }

// suspects returns the members that may be withdrawn on indirect evidence. If there are too many, the more severe fault
// comes first, and then the member that is withdrawn already, so that they do not take turns.
func (all reports) suspects() []string {
	ranks := map[string]severity{}
	for name, r := range all {
		cause := r.Suspicion
		if faults := all.causes(name); len(faults) > 0 {
			cause = faults[0]
			if !r.isIndirect(cause) {
				continue
			}
		}
		if cause == "" || all.isCommon(cause) {
			continue
		}
		ranks[name] = 2 * cause.severity()
		if r.Withdrawn {
			ranks[name]++
		}
	}
	names := slices.SortedFunc(maps.Keys(ranks), func(a, b string) int { return cmp.Or(cmp.Compare(ranks[b], ranks[a]), cmp.Compare(a, b)) })
	return names[:min(len(names), all.maxSuspects())]
}

// isCommon reports whether most members have a fault. Its cause is then outside the nodes, even if one of them is spared.
func (all reports) isCommon(c Check) bool {
	count := 0
	for _, r := range all {
		if slices.Contains(r.Indirect, c) {
			count++
		}
	}
	return 2*count > len(all)
}

// confirmed returns the faults of a member that another one has confirmed, the most severe one first.
func (all reports) confirmed(name string) (faults []Check) {
	if len(all[name].Faults) == 0 {
		return nil
	}
	for other, r := range all {
		for _, c := range r.Confirms[name] {
			if _, has := all[name].Faults[c]; has && other != name && c.severity() > healthy {
				faults = append(faults, c)
			}
		}
	}
	slices.SortFunc(faults, bySeverity)
	return slices.Compact(faults)
}

// causes returns the confirmed faults of a member, except the indirect ones that most members have.
func (all reports) causes(name string) []Check {
	return slices.DeleteFunc(all.confirmed(name), func(c Check) bool { return all[name].isIndirect(c) && all.isCommon(c) })
}

func bySeverity(a, b Check) int {
	return cmp.Or(cmp.Compare(b.severity(), a.severity()), cmp.Compare(a, b))
}

// toleratedSeverity returns the worst severity with which members stay in service, given all in ascending order. A third of
// the members with a link stay, so that a missing route to one pool does not move all traffic to one node.
// Members with an old configuration stay only if no other one can serve.
func toleratedSeverity(sorted []severity) severity {
	linked, _ := slices.BinarySearch(sorted, lostLink)
	if linked == 0 {
		return lostLink
	}
	tolerated := sorted[(linked+2)/3-1]
	if tolerated >= lostConfig && sorted[0] < lostConfig && slices.Contains(sorted, lostConfig) {
		return lostConfig - 1
	}
	return tolerated
}

// tunnel is the direction from one member to another.
type tunnel struct{ from, to string }

// isolated returns the members without which all tunnels work: a greedy vertex cover of the broken ones. If that takes more
// than half of the members, the fault is in the network or the load, and it returns none.
func (all reports) isolated() (names []string) {
	var broken []tunnel
	for from, r := range all {
		for _, to := range r.Unreachable {
			if _, member := all[to]; member && to != from {
				broken = append(broken, tunnel{from, to})
			}
		}
	}
	for len(broken) > 0 {
		if len(names) == len(all)/2 {
			return nil
		}
		name := all.mostBroken(broken)
		names = append(names, name)
		broken = slices.DeleteFunc(broken, func(t tunnel) bool { return t.from == name || t.to == name })
	}
	return names
}

// mostBroken returns the member with the most broken tunnels. In a tie, a receiver comes before a sender, and a withdrawn
// member before one in service, so that the role does not alternate.
func (all reports) mostBroken(broken []tunnel) string {
	ends, incoming := map[string]int{}, map[string]int{}
	for _, t := range broken {
		ends[t.from]++
		ends[t.to]++
		incoming[t.to]++
	}
	withdrawn := func(name string) int {
		if all[name].Withdrawn {
			return 1
		}
		return 0
	}
	return slices.MaxFunc(slices.Collect(maps.Keys(ends)), func(a, b string) int {
		return cmp.Or(cmp.Compare(ends[a], ends[b]), cmp.Compare(incoming[a], incoming[b]),
			cmp.Compare(withdrawn(a), withdrawn(b)), cmp.Compare(a, b))
	})
}

// unreachableFrom returns the members that a member cannot reach by tunnel, and that have confirmed this by gossip.
func (all reports) unreachableFrom(name string) (names []string) {
	for _, to := range all[name].Unreachable {
		if slices.Contains(all[to].Confirms[name], tunnelCheck) {
			names = append(names, to)
		}
	}
	return names
}

// notReaching returns the members that cannot reach a member by tunnel, sorted.
func (all reports) notReaching(name string) (names []string) {
	for from, r := range all {
		if slices.Contains(r.Unreachable, name) {
			names = append(names, from)
		}
	}
	slices.Sort(names)
	return names
}
