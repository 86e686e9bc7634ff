//go:build linux

package doctor

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
)

// vips checks how the network reaches each VIP. If lbd is running, the findings come from its status.
//
// Otherwise only one mistake can be detected: a VIP is in one of this host's subnets, but announce.l2 is off. lbd would
// not answer ARP for that VIP.
func (p *checkedHost) vips() []Finding {
	var found []Finding
	if p.daemon != nil {
		return p.runningVIPs()
	}
	if p.config == nil || p.config.Announce.L2 != nil {
		return nil
	}
	seen := map[netip.Addr]bool{}
	for _, l := range p.config.Listeners {
		vip := l.Bind.Addr()
		if name, network := networkOf(vip, hostNetworks()); name != "" && !seen[vip] {
			seen[vip] = true
			found = append(found,
				warn("VIP "+vip.String(),
					fmt.Sprintf("the address is in %s, the network of %s, where lbd does not answer ARP or neighbour discovery for it",
						network, name),
					fmt.Sprintf("add this line to the configuration of each node: announce: { l2: { interfaces: [%s] } }", name)))
		}
	}
	return found
}

// runningVIPs returns the problems that the running lbd has with announcing VIPs. For each VIP that has no problem, it
// adds a finding that says how the VIP is announced.
func (p *checkedHost) runningVIPs() (found []Finding) {
	for _, x := range p.daemon.Problems {
		if _, isVIP := x.Subject.Name(api.AboutVIP); isVIP || x.Subject == api.SubjectL2 {
			found = append(found, bad(string(x.Subject), x.Text, x.Do))
		}
	}
	for _, r := range p.daemon.VIPs {
		check := "VIP " + r.VIP.String()
		how, announced := Announcement(r, p.daemon.Routers)
		how = "announced: " + how
		switch {
		case slices.ContainsFunc(found, func(f Finding) bool { return f.Check == check }):
		case announced:
			found = append(found, ok(check, how))
		case len(p.daemon.Routers) > 0:
			found = append(found, warn(check, how, "lbctl status shows drains and the problems of routers"))
		case r.Claim != "":
			found = append(found, warn(check, how, "if this lasts, check that announce.l2.interfaces has a working link to its network"))
		default:
			found = append(found, warn(check, how, "set announce.bgp or announce.l2, unless the routers get the route in another way"))
		}
	}
	return found
}

// hostNetworks returns the addresses of this host with their networks, by interface.
func hostNetworks() map[string][]netip.Prefix {
	all := map[string][]netip.Prefix{}
	interfaces, _ := net.Interfaces() // without interfaces there is nothing to report
	for _, i := range interfaces {
		addresses, _ := i.Addrs()
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil && i.Flags&net.FlagLoopback == 0 {
				all[i.Name] = append(all[i.Name], p)
			}
		}
	}
	return all
}

// networkOf finds the local subnet that contains the address, and returns it with the name of its interface. The name
// is "" if there is no such subnet, or if the address is one of the host's own.
func networkOf(a netip.Addr, of map[string][]netip.Prefix) (name string, network netip.Prefix) {
	for candidate, prefixes := range of {
		for _, p := range prefixes {
			switch {
			case p.Addr() == a:
				return "", netip.Prefix{}
			case !p.IsSingleIP() && p.Contains(a):
				name, network = candidate, p.Masked()
			}
		}
	}
	return name, network
}
