package readiness

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
)

// Bounds of a measurement.
const (
	poolsAtOnce     = 32              // whose routes are looked up; the others follow in later measurements
	backendsPerPool = 16              // whose routes are looked up, if none has one
	maxProbedPools  = 8               // with a check, and as many without, whose next hops get probes
	probedBackends  = 8               // per such pool
	linkSettle      = 3 * time.Second // see result.settle
)

// silentBackends is the detail of a pool whose backends are neighbours of the node and do not reply. They may be switched off,
// so a node that has only a reply of its gateway cannot confirm this fault. Nodes compare the text.
const silentBackends = "silent backends"

// Network measures the links and routes of the host. *Prober implements it.
type Network interface {
	Probe(UplinkTargets, time.Time) UplinkStatus
	Routable(to, from netip.Addr) bool
	Respond(backends []netip.Addr, from netip.Addr) ProbeResponse
}

// Health has the results of the checks of backends. *health.Monitor implements it.
type Health interface {
	Ignore(map[lb.BackendID]bool)
	LostPools() map[string]time.Time
	LastSuccess(pool string) time.Time
	Recheck(pool string)
	Up(pool string) []lb.BackendID
}

// measurer runs the checks of a node.
type measurer struct {
	network    Network
	health     Health
	ports      *portProber
	handshakes *Handshakes

	results      map[Check]result
	probeTargets []netip.Addr
	routes       map[string]result // by pool: whether a backend has a route
	next         int               // index of the pool whose routes are looked up next
}

// measure replaces the results. A node without VIPs attracts no traffic that others could serve, so it only has
// that of its configuration.
func (m *measurer) measure(v View, peers map[string]peer, now time.Time) {
	m.results, m.probeTargets = map[Check]result{}, nil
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
	m.probeTargets = s.probeTargets
	m.results[linkCheck] = result{failed: s.fault != "", detail: s.fault, passed: s.passed, settle: linkSettle}
	for name, r := range s.paths { // a path that is broken for all nodes must not hide the fault of another one
		m.results[pathCheck+Check(name)] = result{failed: r.fault != "", detail: r.fault, passed: r.passed, settle: linkSettle}
	}
	for vip, routed := range s.routed {
		c := route4Check
		if vip.Is6() {
			c = route6Check
		}
		m.results[c] = result{failed: !routed, detail: fmt.Sprintf("packets from %s have no default route", vip), passed: now, settle: linkSettle}
	}
	if v.Attached || v.Detached != "" {
		m.results[xdpCheck] = result{failed: !v.Attached, detail: v.Detached, passed: now}
	}
	m.measurePools(v, wanted, now)
	m.measurePaths(v, wanted)
	m.measureNames(v, now)
	m.handshakes.measure(wanted, m.results)
}

// measureNames adds the results of the host names in pools with balance: first. A node that lacks one would write to another
// backend than its peers. A name passes only with a usable backend, because nodes keep the last address of a deleted name.
func (m *measurer) measureNames(v View, now time.Time) {
	for _, p := range v.Config.Pools {
		if !p.OneAtATime() || p.Names == nil {
			continue
		}
		backends := usable(p, m.health)
		for _, name := range p.Names {
			r := result{settle: linkSettle}
			if v.Unresolved[name] {
				r.failed, r.detail = true, name+" of the pool "+p.Name
			} else if slices.ContainsFunc(backends, func(b *config.Backend) bool { return b.Name == name }) {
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

// measurePools finds the pools that this node cannot reach. If its link to the backends fails, the node still attracts
// clients and answers them with errors, so it must notice that early. Any of three signals shows a lost pool:
//
//   - no backend has a route, which shows a failed link at once;
//   - no next hop replies, which shows a silent link within 2 s;
//   - all backends are down, for which a default check needs up to 5 s.
//
// To bound the work, one call looks up the routes of poolsAtOnce pools, in rotation. wanted has the faults of the peers:
// only for those does it look up the last successful check, which confirms that the pool itself works.
func (m *measurer) measurePools(v View, wanted map[Check]bool, now time.Time) {
	pools, lost, routes := v.Config.Pools, m.health.LostPools(), map[string]result{}
	probed := map[bool]int{} // by whether they have a check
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
		checked := p.Check != nil
		if probed[checked]++; probed[checked] <= maxProbedPools {
			r = m.probe(p, r)
		} else if checked {
			r.passed = now // its check is fresher than its routes
		}
		if checked {
			if !r.failed {
				r.stale = lost[p.Name]
			}
			r.failed, r.settle = r.failed || !r.stale.IsZero(), max(r.settle, settleOf(p.Check))
			if !lost[p.Name].IsZero() {
				r.detail = "" // the check of any node can confirm this
			}
			var success time.Time
			if wanted[c] {
				success = m.health.LastSuccess(p.Name)
			}
			r.passed = slices.MinFunc([]time.Time{r.passed, success}, time.Time.Compare)
		}
		m.results[c] = r
	}
	m.routes, m.next = routes, (m.next+poolsAtOnce)%max(1, len(pools))
}

// settleOf returns result.settle for a check.
func settleOf(c *config.Check) time.Duration { return c.Interval + c.Timeout + time.Second }

// sample returns at most n evenly spaced backends of a pool.
func sample(p *config.Pool, n int) (some []*config.Backend) {
	for i := 0; i < len(p.Backends); i += (len(p.Backends) + n - 1) / n {
		some = append(some, p.Backends[i])
	}
	return some
}

// routable reports whether a backend of a sample has a route.
func (m *measurer) routable(p *config.Pool) bool {
	for _, b := range sample(p, backendsPerPool) {
		at, err := netip.ParseAddrPort(b.Address)
		if err != nil || m.network.Routable(at.Addr(), p.Bind) { // a Unix socket needs none
			return true
		}
	}
	return false
}

// probe adds the replies of the next hops to the result of the routes of a pool. All nodes take the same sample, so backends
// that are dead are silent for all of them.
func (m *measurer) probe(p *config.Pool, routes result) result {
	var backends []netip.Addr
	for _, b := range sample(p, probedBackends) {
		at, err := netip.ParseAddrPort(b.Address)
		if err != nil { // a Unix socket
			return routes
		}
		backends = append(backends, at.Addr())
	}
	hops := m.network.Respond(backends, p.Bind)
	r := result{failed: routes.failed || hops.silent, passed: hops.passed, settle: linkSettle, adjacent: hops.adjacent}
	if hops.silent && hops.adjacent && !routes.failed {
		r.detail = silentBackends
	}
	return r
}

// repeat starts probes for the first few of some checks.
func (m *measurer) repeat(checks []Check) {
	for _, c := range checks[:min(len(checks), poolsAtOnce)] {
		if pool, is := c.pool(poolCheck); is {
			m.health.Recheck(pool)
		} else if pool, is := c.pool(portCheck); is {
			m.ports.recheck(pool)
		}
	}
}
