package plan

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

// NATVIPs returns the VIPs of NAT services. Each NAT flow belongs to one node, so these VIPs are steered by rows, like
// the VIPs of listeners.
func NATVIPs(services []steering.SteeredService) (vips []steering.VIP) {
	for _, s := range services {
		if s.IsNAT() {
			vips = append(vips, s.VIP)
		}
	}
	return vips
}

// untranslatable returns the reason why a NAT service cannot use a backend, or "" if it can.
func untranslatable(f Observed, s *config.Service, backend netip.Addr) string {
	switch {
	case backend.Unmap().Is4() != s.Bind.Addr().Unmap().Is4():
		return "has a different IP version from the VIP"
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

// NATProblems reports the NAT services whose backends all have the wrong IP version, such as a service with an IPv6 VIP
// and only IPv4 backends.
func NATProblems(c *config.Config) (all []api.Problem) {
	for _, s := range c.Services {
		if !s.IsNAT() {
			continue
		}
		fits := func(b *config.Backend) bool {
			at, err := netip.ParseAddrPort(b.Address)
			return err != nil || at.Addr().Unmap().Is4() == s.Bind.Addr().Unmap().Is4()
		}
		if p := c.Pool(s.Pool); p != nil && len(p.Backends) > 0 && !slices.ContainsFunc(p.Backends, fits) {
			all = append(all, api.Problem{Subject: api.AboutService.Named(s.Name),
				Text: "drops all packets, because no backend of the pool " + p.Name + " has the IP version of the VIP",
				Do:   "give the service a pool of its own, with addresses or host names of that version"})
		}
	}
	return all
}
