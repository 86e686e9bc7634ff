package l4

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/internal/ippacket"
	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/steering"
)

// The NAT program is attached as a tc filter, because TCX needs Linux 6.6. A filter outlives the process without a pin,
// and the next process replaces the filter's program atomically.

// The priorities of tc filters; other software commonly uses 1 and 49152.
const (
	natPriority   = 6080
	agentPriority = natPriority + 1
)

// attachNAT attaches the program to the interfaces that receive client packets, and to the interfaces whose indexes are
// in toBackends. The program stays on an interface when the route to a backend moves away, because replies may still
// arrive there. attachNAT returns an error for each interface that fails.
func (d *Datapath) attachNAT(toBackends map[int]bool) (errs []error) {
	network, program := d.network, d.nat.Translate
	info, err := program.Info()
	if err != nil {
		return []error{fmt.Errorf("NAT: identify the program: %w", err)}
	}
	id, _ := info.ID()
	fromClients := routedAt(d.host, d.inlets())
	attached := map[int]bool{}
	requests, replies := d.nat.samples()
	d.nat.obstacles = obstacles{}
	for _, l := range d.host.Links {
		a, filter := l.Attrs(), natFilter(l, d.options.Pins)
		running := attachedProgram(network, l, filter)
		switch {
		case running == id:
			attached[a.Index] = true
		case running == 0 && !fromClients[a.Index] && !toBackends[a.Index]:
		case a.EncapType != "ether":
			errs = append(errs,
				fmt.Errorf("NAT: %s is not an Ethernet interface, so its packets are not translated; "+
					"route the backends through another one", a.Name))
		default:
			filter.Fd = program.FD()
			if err := putFilter(network, l, filter); err != nil {
				errs = append(errs, fmt.Errorf("NAT: attach the program to %s: %w", a.Name, err))
			} else if running == 0 && d.nat.attached[a.Index] {
				d.repaired(a.Name, "attached the program of NAT services again")
			}
			attached[a.Index] = true
		}
		if fromClients[a.Index] {
			d.nat.obstacles.find(d, l, filter, "NAT", requests)
		} else if toBackends[a.Index] {
			d.nat.obstacles.find(d, l, filter, "NAT", replies)
		}
	}
	d.nat.attached, d.nat.replaced = attached, len(errs) == 0
	return errs
}

// samples returns the first packet of a client for each service, and a sample for the replies of its backends.
func (t *translator) samples() (requests, replies [][]byte) {
	for _, s := range t.services {
		vip, client := s.VIP.Addr.Unmap(), remote4
		if vip.Is6() {
			client = remote6
		}
		flow := steering.Tuple{Protocol: s.VIP.Protocol, Src: netip.AddrPortFrom(client, 0), Dst: netip.AddrPortFrom(vip, s.VIP.Port)}
		requests, replies = append(requests, frameOf(flow, ippacket.SYN)[ethernetHeader:]), append(replies, anyPacketTo(vip))
	}
	return requests, replies
}

// routedAt returns the indexes of the interfaces on which packets from the inlets enter the kernel's IP stack. For an
// ordinary inlet, that is the inlet itself. For a port of a bond or bridge, it is the bond or bridge. Any VLANs and
// macvlans on top of these interfaces are included.
func routedAt(h *netdev.Host, inlets []inlet) map[int]bool {
	found := map[int]bool{}
	var add func(l netlink.Link)
	add = func(l netlink.Link) {
		if master := h.Master(l); master != nil {
			add(master)
		} else {
			found[l.Attrs().Index] = true
		}
		for _, child := range h.Children(l) {
			add(child)
		}
	}
	for _, in := range inlets {
		if in.link != nil && !in.forNAT {
			add(in.link)
		}
	}
	return found
}

func natFilter(l netlink.Link, pins string) *netlink.BpfFilter {
	return ingressFilter(l, pins, natPriority, "lbd-nat")
}

// detachNAT removes the filter from all interfaces.
func detachNAT(network *netlink.Handle, pins string) error {
	if err := removeFilters(network, pins, natFilter); err != nil {
		return fmt.Errorf("detach the program of NAT services: %w", err)
	}
	return nil
}
