//go:build linux

package doctor

import (
	"fmt"
	"strings"
)

// fewSourcePorts is a warning threshold. A NAT service should have enough source ports for this many flows per backend.
const fewSourcePorts = 8192

// nat checks that each NAT service has enough source ports, and that its replies can be routed to the clients.
func (p *checkedHost) nat() (found []Finding) {
	if p.daemon == nil {
		return nil
	}
	for _, s := range p.daemon.Services {
		if s.Forward != "nat" {
			continue
		}
		check, ports := "NAT "+s.Name, fmt.Sprintf("source ports for %d flows per backend", s.SourcePorts)
		const morePorts = `sysctl -w net.ipv4.ip_local_port_range="32768 60999"`
		forwarding := "net/ipv4/ip_forward"
		if strings.HasPrefix(s.Bind, "[") {
			forwarding = "net/ipv6/conf/all/forwarding"
		}
		switch forwards, _ := p.read("/proc/sys/" + forwarding); {
		case s.SourcePorts == 0: // all services have the same ports, and none until the fast path has set up NAT
			return []Finding{bad("NAT", "has no source ports, or the fast path has not set it up",
				"`lbctl status` names the cause; if it is the ports, run "+morePorts)}
		case s.SourcePorts < fewSourcePorts:
			found = append(found, warn(check, ports, morePorts))
		case len(p.interfaces) > 1 && forwards == "0":
			found = append(found,
				warn(check, "replies leave at the interface where the flow arrives, "+
					"so each of fastpath.interfaces needs a route to the clients",
					"sysctl -w "+forwarding+"=1 lets replies follow the routing table"))
		default:
			found = append(found, ok(check, ports))
		}
	}
	return found
}
