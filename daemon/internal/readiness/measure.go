package readiness

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// Bounds of a measurement.
const (
	poolsAtOnce     = 32              // how many pools get a route lookup per measurement; pools take turns
	backendsPerPool = 16              // how many of a pool's backends are tried to find one with a route
	linkSettle      = 3 * time.Second // see result.settle
	pathSettle      = 4 * time.Second // covers the default interval and timeout of path probes
	workersSettle   = 5 * time.Second
)

// Network measures the links and routes of the host. *Prober implements it.
type Network interface {
	Probe(UplinkTargets, time.Time) UplinkStatus
	Routable(to, from netip.Addr) bool
}

// Health provides the results of backend health checks. *health.Monitor implements it.
type Health interface {
	Ignore(map[terms.BackendID]bool)
	LostPools() map[string]time.Time
	LastSuccess(pool string) time.Time
	Recheck(pool string)
	Up(pool string) []terms.BackendID
}

// measurer runs the checks of a node.
type measurer struct {
	network Network
	health  Health
	traffic *Traffic

	results      map[Check]result
	probeTargets []netip.Addr
	repeatSoon   bool              // a probe is overdue, so measure again soon
	routes       map[string]result // for each pool, whether some backend has a route
	next         int               // index of the pool whose routes are looked up next
}

// measure runs the checks and replaces the results. A node without VIPs attracts no traffic that other nodes could
// serve instead, so such a node runs only configCheck.
func (m *measurer) measure(v View, peers map[string]peer, now time.Time) {
	m.results, m.probeTargets, m.repeatSoon = map[Check]result{}, nil, false
	if v.Current || v.Outdated != "" {
		m.results[configCheck] = result{failed: !v.Current, detail: v.Outdated, passed: now}
	}
	if !v.hasVIPs() {
		return
	}
	wanted := map[Check]bool{}
	targets := targetsOf(v)
	for _, p := range peers {
		targets.probeTargets = append(targets.probeTargets, p.report.ProbeTargets...)
		for c := range p.report.Faults {
			wanted[c] = true
		}
	}
	s := m.network.Probe(targets, now)
	m.probeTargets, m.repeatSoon = s.probeTargets, s.repeat
	m.results[workersCheck] = result{failed: v.Stalled, doubtful: !v.Accepting, passed: now, settle: workersSettle}
	m.results[linkCheck] = s.result()
	// Also record a result for each path. With only the combined result, a path that is broken on all nodes would hide
	// a second fault that only this node has.
	for name, r := range s.paths {
		m.results[pathCheck+Check(name)] = r.result()
	}
	for vip, routed := range s.routed {
		c := route4Check
		if vip.Is6() {
			c = route6Check
		}
		m.results[c] = result{
			failed: !routed, detail: fmt.Sprintf("packets from %s have no default route", vip), passed: now, settle: linkSettle,
		}
	}
	if v.Attached || v.Detached != "" {
		m.results[xdpCheck] = result{failed: !v.Attached, detail: v.Detached, passed: now}
	}
	m.traffic.measure(wanted, m.results)
	lost := m.health.LostPools()
	m.measurePools(v, wanted, lost, now)
	m.measurePaths(v, wanted, lost)
	m.measureNames(v, now)
}

// result converts the state of a link into the result of the link's check.
func (r ProbeResult) result() result {
	return result{failed: r.fault != "", indirect: r.silent, detail: r.fault, stale: r.stale, passed: r.passed, settle: linkSettle}
}

// measureNames checks that this node can resolve the host names in pools with `balance: first`. Such a pool sends all
// writes to its first usable backend. A node that cannot resolve a name might therefore write to a different backend
// than its peers do.
//
// The check passes only if the name leads to a usable backend. An address alone proves little, because nodes keep a
// name's last address even after the name is deleted from DNS.
func (m *measurer) measureNames(v View, now time.Time) {
	for _, p := range v.Config.Pools {
		if !p.OneAtATime() || p.Names == nil {
			continue
		}
		up := m.health.Up(p.Name)
		isUsable := func(b *config.Backend) bool { return p.Check == nil || slices.Contains(up, b.ID(p.Name)) }
		for _, name := range p.Names {
			r := result{settle: linkSettle}
			if v.Unresolved[name] {
				r.failed, r.detail = true, name+" of the pool "+p.Name
			} else if slices.ContainsFunc(p.Backends, func(b *config.Backend) bool { return b.Name == name && isUsable(b) }) {
				r.passed = now
			}
			m.results[nameCheck+Check(p.Name+" "+name)] = r
		}
	}
}

func targetsOf(v View) UplinkTargets {
	t := UplinkTargets{vips: v.Replying, fastpath: v.Config.Fastpath.Interfaces}
	if l2 := v.Config.Announce.L2; l2 != nil {
		t.announce = l2.Interfaces
	}
	if bgp := v.Config.Announce.BGP; bgp != nil {
		for _, p := range bgp.Peers {
			if p.Address.IsValid() {
				t.routers = append(t.routers, p.Address)
			} else {
				t.uplinks = append(t.uplinks, p.Interface)
			}
		}
	}
	return t
}

// measurePools finds the pools that this node cannot reach. A node whose link to the backends has failed still attracts
// clients and answers them with errors, so the node must notice the failure early. A pool is lost in either of two
// cases:
//   - No backend has a route. This reveals a failed link at once.
//   - Neither the health check nor real traffic reaches any backend.
//
// To limit the work, each call looks up the routes of only poolsAtOnce pools, in rotation. wanted holds the faults that
// peers report. For a pool in wanted, measurePools also looks up the last successful health check, which is needed to
// confirm that the pool itself works.
func (m *measurer) measurePools(v View, wanted map[Check]bool, lost map[string]time.Time, now time.Time) {
	pools, routes := v.Config.Pools, map[string]result{}
	for i, p := range pools {
		c := poolCheck + Check(p.Name)
		if len(p.Backends) == 0 {
			if v.Undiscovered[p.Name] {
				m.results[c] = result{failed: true}
			}
			continue
		}
		r := m.routes[p.Name]
		if (i-m.next%len(pools)+len(pools))%len(pools) < poolsAtOnce {
			r = result{failed: !m.routable(p), passed: now, settle: linkSettle}
		}
		routes[p.Name] = r
		if p.Check != nil && !r.failed {
			r = result{indirect: true, stale: lost[p.Name], settle: max(linkSettle, settleOf(p.Check))}
			traffic := m.results[connectCheck+Check(p.Name)]
			r.failed, r.doubtful = !r.stale.IsZero() && now.Sub(traffic.succeeded) > successMemory, traffic.doubtful
			if wanted[c] {
				r.passed = m.health.LastSuccess(p.Name)
			}
		}
		m.results[c] = r
	}
	m.routes, m.next = routes, (m.next+poolsAtOnce)%max(1, len(pools))
}

// measurePaths checks, for each non-NAT service, whether this node's packets reach any backend, and records the result
// as a poolCheck. This can fail on a single node, for example if the backends' agents reject that node's tunnel
// packets.
func (m *measurer) measurePaths(v View, wanted map[Check]bool, lost map[string]time.Time) {
	for _, s := range v.Config.Services {
		p, paths := v.Config.Pool(s.Pool), steering.PathPool(s.Name)
		if p == nil || s.IsNAT() {
			continue
		}
		c, r := poolCheck+Check(paths), result{failed: !lost[paths].IsZero(), indirect: true, stale: lost[paths], settle: pathSettle}
		if p.Check != nil {
			r.settle = settleOf(p.Check)
		}
		if wanted[c] {
			r.passed = m.health.LastSuccess(paths)
		}
		m.results[c] = r
	}
}

// settleOf returns how long another node may take to notice that health check c passes again; see result.settle.
func settleOf(c *config.Check) time.Duration { return c.Interval + c.Timeout + time.Second }

// routable reports whether any backend has a route. It tries up to backendsPerPool backends, evenly spaced in the
// pool's list.
func (m *measurer) routable(p *config.Pool) bool {
	for i := 0; i < len(p.Backends); i += (len(p.Backends) + backendsPerPool - 1) / backendsPerPool {
		at, err := netip.ParseAddrPort(p.Backends[i].Address)
		// An address that does not parse is a Unix socket, which needs no route.
		if err != nil || m.network.Routable(at.Addr(), p.Bind) {
			return true
		}
	}
	return false
}

// repeat triggers an immediate new measurement for up to poolsAtOnce of the checks.
func (m *measurer) repeat(checks []Check) {
	for _, c := range checks[:min(len(checks), poolsAtOnce)] {
		if pool, is := c.pool(poolCheck); is {
			m.health.Recheck(pool)
		} else if c.needsTraffic() {
			m.traffic.hurry()
		}
	}
}
