package plan

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// A path is the route that packets take from a non-NAT service to one of its backends. Packets on a path are addressed
// to the VIP, whereas the pool's health check connects to the backend's own address. The backend may accept packets for
// one of these addresses and not for the other. Each path therefore has its own health, which does not affect the
// pool's other users. A NAT service sends to the backend's own address, so it has paths only if its pool has no check.

// PathTargets returns a probe target for each path of each service. Paths are probed with the timing of the
// pool's check, or with defaults if the pool has no check. The argument `own` lists this node's addresses.
func PathTargets(c *config.Config, own []netip.Addr) (all []Target) {
	for _, s := range c.Services {
		p := c.Pool(s.Pool)
		if p == nil || s.IsNAT() && p.Check != nil || IsLocal(s.Bind.Addr(), own) {
			continue
		}
		times := &config.Check{Interval: 2 * time.Second, Timeout: time.Second, Rise: 2, Fall: 3}
		if k := p.Check; k != nil {
			times = &config.Check{Interval: k.Interval, Fast: k.Fast, Timeout: k.Timeout, Rise: k.Rise, Fall: k.Fall}
		}
		for _, b := range p.Backends {
			at, err := netip.ParseAddrPort(b.Address)
			if err == nil && (!s.IsNAT() || untranslatable(Observed{Addresses: own}, s, at.Addr()) == "") {
				path := pathOf(s)
				path.Backend = netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
				if p.Check.IsUDP() && checksOn(c, p, b, path) {
					// Do not probe the port, because the pool's check already sends a datagram there.
					path.VIP.Port = 0
				}
				all = append(all, Target{ID: steering.PathID(s.Name, b.Address), Check: times, Path: path})
			}
		}
	}
	return all
}

// CheckPath returns the path over which a udp or dns health check should reach the backend with the given address. A
// service's backend may listen only on the VIP, so the check must travel like the service's packets. CheckPath uses the
// first non-NAT UDP service that has this pool and serves the port being checked.
func CheckPath(c *config.Config, pool string, at netip.AddrPort) (path steering.BackendPath, found bool) {
	for _, s := range c.Services {
		if s.Pool == pool && !s.IsNAT() && s.Transport() == terms.UDP && s.Bind.HasPort(at.Port()) {
			path = pathOf(s)
			path.VIP.Port, path.Backend = at.Port(), netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
			return path, true
		}
	}
	return path, false
}

// checksOn reports whether backend b's udp or dns health check is sent to the given path's VIP and port.
func checksOn(c *config.Config, p *config.Pool, b *config.Backend, path steering.BackendPath) bool {
	k := p.Check.For(b)
	checked, _ := CheckPath(c, p.Name, netip.AddrPortFrom(path.Backend.Addr(), cmp.Or(uint16(k.Port), path.Backend.Port())))
	return !k.Address.IsValid() && checked.VIP == path.VIP
}

// pathOf returns what all paths of a service have in common. The caller sets Backend.
func pathOf(s *config.Service) steering.BackendPath {
	vip := steering.VIP{Addr: s.Bind.Addr().Unmap(), Port: s.Bind.Port(), Protocol: s.Transport()}
	if s.Bind.IsRange() {
		// Probe no particular port, because a server opens most ports of a range only on demand.
		vip.Port = 0
	}
	return steering.BackendPath{VIP: vip, Forward: s.Forward}
}

// Disputes lists the backends that are down or busy from this node's point of view, but up for all other nodes.
type Disputes struct {
	Backends map[terms.BackendID]bool
	// Replying lists the service paths on which a disputed backend answered the last probe. The service's packets
	// evidently reach that backend, and only this node's health check fails. The service therefore keeps using the
	// backend.
	Replying map[terms.BackendID]bool
}

// DisputesOf finds the disputes in the reports of all targets.
func DisputesOf(c *config.Config, reports []api.HealthReport) Disputes {
	d := Disputes{Backends: map[terms.BackendID]bool{}, Replying: map[terms.BackendID]bool{}}
	for _, r := range reports {
		if r.Disputed {
			d.Backends[r.ID] = true
		}
	}
	if len(d.Backends) == 0 {
		return Disputes{}
	}
	byPathPool := map[string]*config.Service{}
	for _, s := range c.Services {
		byPathPool[steering.PathPool(s.Name)] = s
	}
	for _, r := range reports {
		s := byPathPool[r.ID.Pool]
		if s != nil && d.Backends[terms.BackendID{Pool: s.Pool, Address: r.ID.Address}] && r.Detail() == pathOf(s).Replied() {
			d.Replying[r.ID] = true
		}
	}
	return d
}

// reachableBackends is like serviceBackends, but sends no new flows to backends whose path is down. If that would leave
// no backend, it ignores the health of the paths. The paths may then only seem to be down: a firewall could be dropping
// the replies to probes, while the replies to clients get through.
func reachableBackends(f Observed, s *config.Service, p *config.Pool) []steering.SteeredBackend {
	all := serviceBackends(f, s, p, func(b *config.Backend) bool { return f.Health[steering.PathID(s.Name, b.Address)] != terms.Down })
	for _, b := range all {
		if b.TakesNew {
			return all
		}
	}
	return serviceBackends(f, s, p, func(*config.Backend) bool { return true })
}
