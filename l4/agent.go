package l4

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// The BPF programs that run on a backend (bpf/agent.c) are attached as tc filters, like the NAT program. `lbd agent`
// attaches these programs, and so does a node that is a backend of its own services.

// Bytes that GUE, the encapsulation with the larger overhead, adds to a packet.
const gueOverhead4, gueOverhead6 = 32, 52

// These addresses are used to look up the default routes. They are reserved for documentation (RFC 5737, RFC 3849), so
// no more specific route should match them.
var distant4, distant6 = netip.MustParseAddr("203.0.113.255"), netip.MustParseAddr("2001:db8:ffff:ffff::1")

// placeAgent attaches the programs if this host is a backend, and removes them from all other interfaces.
func (d *Datapath) placeAgent() error {
	if d.kernel == nil || d.kernel.AcceptPacket == nil {
		return nil
	}
	var before bpf.Agent
	d.agentObstacles = obstacles{}
	role, overhead, ingress := d.agentRole()
	if err := d.kernel.Agent.Lookup(uint32(0), &before); err != nil || role == 0 && before.Role == 0 {
		return err
	}
	settings, egress := bpf.Agent{Role: role}, ingress
	for _, l := range ingress {
		if mtu := uint32(l.Attrs().MTU - overhead); overhead > 0 && (settings.MTU == 0 || mtu < settings.MTU) {
			settings.MTU = mtu
		}
	}
	if role != 0 {
		egress = slices.Concat(ingress, d.defaultInterfaces())
	}
	errs := []error{d.kernel.Agent.Put(uint32(0), settings)}
	for _, l := range d.host.Links {
		errs = append(errs,
			d.setFilter(l, acceptFilter(l, d.options.Pins), d.kernel.AcceptPacket, slices.Contains(ingress, l)),
			d.setFilter(l, watchFilter(l, d.options.Pins), d.kernel.WatchReply, slices.Contains(egress, l)))
	}
	for _, text := range d.agentObstacles.certain {
		errs = append(errs, errors.New(text))
	}
	return errors.Join(errs...)
}

// agentRole returns the role of this host, the maximum encapsulation overhead in bytes, and the interfaces on which
// forwarded packets arrive.
func (d *Datapath) agentRole() (role uint32, overhead int, ingress []netlink.Link) {
	tunnel := func(v6 bool) {
		overhead = max(overhead, gueOverhead4)
		if v6 {
			overhead = gueOverhead6
		}
	}
	if d.options.Backend {
		for _, s := range d.steering.Sources {
			tunnel(s.Prefix.Addr().Is6())
		}
		return bpf.AgentAlone, overhead, d.clientInterfaces()
	}
	for n, v := range d.applied.backends {
		if d.applied.translates(v) || d.kernel.loadBackend(n).Flags&bpf.BackendHere == 0 {
			continue
		}
		role = bpf.AgentOnNode
		if d.applied.services[v.service].Forward != bpf.ForwardL2 {
			tunnel(v.address.Addr().Is6())
		}
		if l := d.host.Holder(v.address.Addr()); l != nil && netdev.IsEthernet(l) {
			ingress = append(ingress, l)
		}
	}
	if role == 0 {
		return 0, 0, nil
	}
	for index := range routedAt(d.host, d.inlets()) {
		ingress = append(ingress, d.host.At(index))
	}
	return role, overhead, ingress
}

// defaultInterfaces returns the Ethernet interfaces that the IPv4 and IPv6 default routes use.
func (d *Datapath) defaultInterfaces() []netlink.Link {
	return slices.Concat(d.interfacesTo(distant4), d.interfacesTo(distant6))
}

func (d *Datapath) setFilter(l netlink.Link, filter *netlink.BpfFilter, program *ebpf.Program, wanted bool) (err error) {
	if wanted {
		err = keepFilter(d.network, l, filter, program)
		d.agentObstacles.find(d, l, filter, "lbd's agent", d.packetsOfVIPs())
	} else if attachedProgram(d.network, l, filter) != 0 {
		err = d.network.FilterDel(filter)
	}
	if err != nil {
		return fmt.Errorf("attach the programs of a backend to %s: %w", l.Attrs().Name, err)
	}
	return nil
}

// reversePathNotes warns of the interfaces on which a strict rp_filter drops the packets of clients, because the replies
// leave through another interface (RFC 3704, section 2.2). Probes do not reveal this, because they come from a node.
func (d *Datapath) reversePathNotes() (notes []string) {
	if !d.options.Backend {
		return nil
	}
	all, _ := readSysctl(filepath.Join(ipv4Settings, "all/rp_filter")) // an unknown value causes no warning
	for _, l := range d.clientInterfaces() {
		name := l.Attrs().Name
		own, _ := readSysctl(filepath.Join(ipv4Settings, name, "rp_filter"))
		if max(all, own) != "1" { // the kernel uses the greater value
			continue
		}
		if i := slices.IndexFunc(d.steering.VIPs, func(v steering.VIP) bool { return d.repliesElsewhere(v.Addr, l) }); i >= 0 {
			notes = append(notes, fmt.Sprintf("%s has a strict rp_filter, and the default route from %s uses another interface, "+
				"so the kernel drops the packets of distant clients; run sysctl -w net/ipv4/conf/%[1]s/rp_filter=2, "+
				"and add the setting to /etc/sysctl.d", name, d.steering.VIPs[i].Addr))
		}
	}
	return notes
}

// repliesElsewhere reports whether an IPv4 VIP has a default route, and none of the route's next hops is behind l.
func (d *Datapath) repliesElsewhere(vip netip.Addr, l netlink.Link) bool {
	if !vip.Is4() {
		return false
	}
	options := &netlink.RouteGetOptions{FIBMatch: true, OifIndex: d.upkeep.vrf, SrcAddr: vip.AsSlice()}
	routes, _ := d.network.RouteGetWithOptions(distant4.AsSlice(), options) // without a route, the list is empty
	isBehind := func(hop *netlink.NexthopInfo) bool { return hop.LinkIndex == l.Attrs().Index }
	return len(routes) > 0 && routes[0].LinkIndex != l.Attrs().Index && !slices.ContainsFunc(routes[0].MultiPath, isBehind)
}

// unfitForAgent reports the interfaces that lbd agent cannot use.
func (d *Datapath) unfitForAgent() (all []InterfaceReport) {
	for _, name := range d.options.Interfaces {
		l := d.host.Named(name)
		why := unfit(d.host, l)
		if why == "" && strings.Contains(otherProgram(l.Attrs()), bpf.SteerPacket) {
			why = "this host is a node, which is a backend of its own services without an agent"
		}
		if why != "" {
			all = append(all, InterfaceReport{name, terms.FastpathOff, why})
		}
	}
	return all
}

func acceptFilter(l netlink.Link, pins string) *netlink.BpfFilter {
	return ingressFilter(l, pins, agentPriority, "lbd-agent")
}

func watchFilter(l netlink.Link, pins string) *netlink.BpfFilter {
	filter := acceptFilter(l, pins)
	filter.Parent = netlink.HANDLE_MIN_EGRESS
	return filter
}

func detachAgent(network *netlink.Handle, pins string) error {
	return errors.Join(removeFilters(network, pins, acceptFilter), removeFilters(network, pins, watchFilter))
}
