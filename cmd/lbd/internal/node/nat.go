package node

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
)

// natVIPs returns the VIPs of NAT services. Each of their flows has an owner, so the rows steer
// them like the VIPs of listeners.
func natVIPs(services []steering.SteeredService) (vips []steering.VIP) {
	for _, s := range services {
		if s.IsNAT() {
			vips = append(vips, s.VIP)
		}
	}
	return vips
}

// untranslatable returns the reason why a NAT service cannot use a backend; "": it can.
func untranslatable(f Observed, s *config.Service, backend netip.Addr) string {
	switch {
	case backend.Unmap().Is4() != s.Bind.Addr().Unmap().Is4():
		return "has another IP version than the VIP"
	case IsLocal(backend, f.Addresses):
		return "is on this node"
	}
	return ""
}

// natNotes names the first backend that a NAT service cannot use.
func natNotes(f Observed, s *config.Service) []string {
	p := f.Config.Pool(s.Pool)
	if p == nil {
		return nil
	}
	for _, b := range p.Backends {
		if at, err := netip.ParseAddrPort(b.Address); err == nil {
			if why := untranslatable(f, s, at.Addr()); why != "" {
				return []string{fmt.Sprintf("service %s: backend %s %s, so this node sends it no flows by NAT", s.Name, b.Address, why)}
			}
		}
	}
	return nil
}

// withNATFlows adds the flows of NAT services to the connections of the workers, so that drains
// wait for them.
func withNATFlows(s stats.Stats, flows map[lb.BackendID]int) stats.Stats {
	if len(flows) == 0 {
		return s
	}
	s.Backends = slices.Clone(s.Backends)
	index := make(map[lb.BackendID]int, len(s.Backends))
	for i, b := range s.Backends {
		index[b.ID] = i
	}
	for id, n := range flows {
		i, known := index[id]
		if !known {
			i, s.Backends = len(s.Backends), append(s.Backends, stats.BackendLoad{ID: id})
		}
		s.Backends[i].Active += n
		s.Backends[i].Connections += n
		s.Connections += n
		s.NATFlows += n
	}
	return s
}
