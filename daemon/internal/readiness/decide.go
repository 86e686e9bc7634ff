// Package readiness takes a node out of service if the node is running but cannot serve, for example because its switch
// port drops packets. Gossip still reports such a node as alive, so without this package the node would keep its share
// of the clients.
//
// A node withdraws if it has a fault on the traffic's path and another node does not have that fault. The withdrawn
// node gets no rows, answers no ARP requests and announces no routes.
//
// Each node publishes a report of its faults. A fault counts only after a peer has read the report, repeated the
// measurement, and confirmed that the same check passes on the peer. So if all nodes share a fault, such as a dead
// pool, no node withdraws, in whatever order they detect the fault. A crash or a partition withdraws no node either,
// because both prevent the confirmation.
//
// Evidence is direct if the node itself can see the fault, such as a missing carrier or route. Evidence is indirect if
// something has merely failed to reply, which also happens under overload. A withdrawal adds to the other nodes' load,
// so at most a third of the nodes withdraw on indirect evidence.
//
// Start reading at decide, which contains the rules. tracker.go adds the timing, Controller takes the measurements, and
// traffic.go evaluates real client traffic.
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

// Check names a measurement, such as "link" or "pool api". Checks with the same name on two nodes measure the same
// thing.
type Check string

// These are the kinds of check, each with the condition under which it passes. A constant that ends in a space is a
// prefix, followed by the name of the pool, path or listener.
const (
	linkCheck      Check = "link"   // the interfaces and gateways towards clients work
	pathCheck      Check = "link "  // like linkCheck, but for a single path, such as "link gateway4"
	route4Check    Check = "route4" // replies from IPv4 VIPs have a default route
	route6Check    Check = "route6"
	xdpCheck       Check = "xdp"      // every fast path interface has the XDP program
	configCheck    Check = "config"   // the node has the shared configuration
	poolCheck      Check = "pool "    // at least one backend is reachable
	workersCheck   Check = "workers"  // a thread accepts connections
	connectCheck   Check = "traffic " // real client traffic reaches a backend of the pool
	nameCheck      Check = "name "    // a host name in a pool with balance: first has an address
	handshakeCheck Check = "tcp "     // TCP handshakes succeed at a listener, or at a VIP's NAT services
	// tunnelCheck is not a measurement. In report.Confirms it means "I have read your report that you cannot reach me".
	tunnelCheck Check = "tunnel"
)

// pool returns the pool name in c, if c begins with the prefix `kind`. For example, "pool api" gives "api".
func (c Check) pool(kind Check) (name string, is bool) {
	rest, is := strings.CutPrefix(string(c), string(kind))
	name, _, _ = strings.Cut(rest, " ")
	return name, is
}

// needsTraffic reports whether only real client traffic can show that the fault has ended.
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
	return healthy // ignore a check that only a newer lbd knows
}

// report is the gossip record that each node publishes. A node without a report counts as healthy, and confirms
// nothing.
type report struct {
	Standby   bool             `json:"standby,omitempty"` // the node is draining or starting, so it cannot take over
	Withdrawn bool             `json:"withdrawn,omitempty"`
	Faults    map[Check]string `json:"faults,omitempty"`   // the failing checks, with what each has found
	Indirect  []Check          `json:"indirect,omitempty"` // the faults that rest on indirect evidence only
	// Suspicion is the check that made the node withdraw. It is set only if the evidence was indirect.
	Suspicion   Check    `json:"suspicion,omitempty"`
	Unreachable []string `json:"unreachable,omitempty"` // members that answer gossip, but not this node's heartbeats
	// Confirms lists, for each peer, the checks that fail on that peer but pass on this node.
	Confirms     map[string][]Check `json:"confirms,omitempty"`
	VIPs         []netip.Addr       `json:"vips"`                    // the VIPs that the node can serve, sorted
	ProbeTargets []netip.Addr       `json:"probe_targets,omitempty"` // see UplinkStatus
	// Cause says why the node withdrew. It outlasts the fault, for as long as the node stays withdrawn.
	Cause string `json:"cause,omitempty"`
	// Crashes counts the workers that crashed within CrashMemory. It is only shown, and withdraws no node: if a request
	// causes the crashes, it would follow the traffic to the peers.
	Crashes int `json:"crashes,omitempty"`
}

// reports maps a member's name to its report. The map covers the live members that are not on standby.
type reports map[string]report

// decision maps each member that should take no traffic to its failing checks.
//
// An empty list means that the member may stay withdrawn, although it has no confirmed fault right now. This applies to
// a member that withdrew earlier on indirect evidence; see report.Suspicion.
type decision map[string][]Check

// decide applies the rules. The result depends on the reports alone, so nodes with equal reports agree.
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

// maxSuspects returns how many members may be withdrawn on indirect evidence: a third of all members, but at least one.
func (all reports) maxSuspects() int { return max(1, len(all)/3) }

// suspects returns the members that may be withdrawn on indirect evidence. If there are too many candidates, members
// with more severe faults come first. Among equals, members that are already withdrawn come first, so that members do
// not take turns at being withdrawn.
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
	names := slices.SortedFunc(maps.Keys(ranks), func(a, b string) int {
		return cmp.Or(cmp.Compare(ranks[b], ranks[a]), cmp.Compare(a, b))
	})
	return names[:min(len(names), all.maxSuspects())]
}

// isCommon reports whether most members have the indirect fault c. If so, the cause of the fault lies outside the
// nodes, even if some node is unaffected.
func (all reports) isCommon(c Check) bool {
	count := 0
	for _, r := range all {
		if slices.Contains(r.Indirect, c) {
			count++
		}
	}
	return 2*count > len(all)
}

// confirmed returns a member's faults that some other member has confirmed, most severe first.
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

// causes returns the confirmed faults of a member, except for indirect faults that most members share.
func (all reports) causes(name string) []Check {
	return slices.DeleteFunc(all.confirmed(name), func(c Check) bool { return all[name].isIndirect(c) && all.isCommon(c) })
}

func bySeverity(a, b Check) int {
	return cmp.Or(cmp.Compare(b.severity(), a.severity()), cmp.Compare(a, b))
}

// toleratedSeverity returns the worst severity that a member may have and still stay in service. The argument holds
// each member's severity, in ascending order.
//
// The threshold is chosen so that, of the members whose link works, at least a third stay in service. For example, if
// five of six nodes lose their route to one pool, all six stay. Otherwise one node would get all the traffic. As an
// exception, an outdated configuration is tolerated only if no member is in a better state.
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

// tunnel identifies one direction of the tunnel between two members.
type tunnel struct{ from, to string }

// isolated returns a small set of members whose removal leaves only working tunnels. The set is a greedy vertex cover
// of the broken tunnels. If the set would contain more than half of the members, the cause must be the network or
// overload, and isolated returns nil.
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

// mostBroken returns the member with the most broken tunnels. In a tie, it picks the member with more broken incoming
// tunnels. If that is a tie too, it picks a member that is already withdrawn, so that members do not take turns at
// withdrawing.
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

// unreachableFrom returns the members that the named member cannot reach by tunnel. It includes only those that have
// acknowledged the failure by gossip.
func (all reports) unreachableFrom(name string) (names []string) {
	for _, to := range all[name].Unreachable {
		if slices.Contains(all[to].Confirms[name], tunnelCheck) {
			names = append(names, to)
		}
	}
	return names
}

// notReaching returns the members that cannot reach name by tunnel, sorted.
func (all reports) notReaching(name string) (names []string) {
	for from, r := range all {
		if slices.Contains(r.Unreachable, name) {
			names = append(names, from)
		}
	}
	slices.Sort(names)
	return names
}
