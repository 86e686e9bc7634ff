package l4

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netdev"
)

// ReplyFor makes the programs answer ARP requests and neighbour solicitations for exactly these VIPs. The programs keep
// answering even while no lbd runs.
//
// The map is keyed by interface index. Each interface must be listed in Options.Announce, or be the bond or bridge of a
// listed interface.
func (d *Datapath) ReplyFor(vips map[int][]netip.Addr) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.upkeep.replies = map[int][]netip.Addr{}
	maps.Copy(d.upkeep.replies, vips)
	return errors.Join(d.readHost(), d.reconcileReplies())
}

// reconcileReplies sets up the answers to ARP requests and neighbour solicitations that ReplyFor asked for. For each
// VIP, it writes the interface's current MAC address to the BPF map. It also joins the VIPs' multicast groups.
func (d *Datapath) reconcileReplies() error {
	if d.upkeep.replies == nil {
		return nil // keep the replies that an earlier process set up
	}
	var errs []error
	want, groups := map[bpf.Neighbour]bpf.NeighbourReply{}, map[netdev.OnLink]bool{}
	for _, link := range withTops(d.host, slices.Concat(d.options.Interfaces, d.options.Announce)) {
		attrs := link.Attrs()
		vips := d.upkeep.replies[attrs.Index]
		joined, err := joinGroups(d.network, link, vips)
		errs = append(errs, err)
		isOurs := func(group netip.Addr) bool { return d.upkeep.groups[netdev.OnLink{Index: attrs.Index, Addr: group}] }
		if slices.ContainsFunc(joined, isOurs) {
			d.repaired(attrs.Name, "joined the multicast groups for neighbour discovery again")
		}
		var reply bpf.NeighbourReply
		copy(reply.MAC[:], attrs.HardwareAddr)
		for _, vip := range vips {
			want[bpf.Neighbour{VIP: bpf.AddressOf(vip), Ifindex: uint32(attrs.Index)}] = reply
			groups[netdev.OnLink{Index: attrs.Index, Addr: solicitedNode(vip)}] = vip.Is6()
		}
	}
	d.upkeep.groups = groups
	if d.kernel != nil {
		errs = append(errs, writeMap(d.kernel.NeighbourReplies, want))
	}
	return errors.Join(errs...)
}

// withTops returns the named interfaces that exist. For each interface that is a port, it also returns the bond or
// bridge.
func withTops(h *netdev.Host, names []string) (links []netlink.Link) {
	for _, name := range names {
		if l := h.Named(name); l != nil {
			links = append(links, l, h.Top(l))
		}
	}
	slices.SortFunc(links, func(a, b netlink.Link) int { return a.Attrs().Index - b.Attrs().Index })
	return slices.Compact(links)
}

// RepliesFor returns the VIPs that were last passed to ReplyFor, even if an earlier process made that call.
func (d *Datapath) RepliesFor() ([]netip.Addr, error) {
	if d.kernel == nil {
		return nil, nil
	}
	have := map[bpf.Neighbour]bpf.NeighbourReply{}
	err := readMap(d.kernel.NeighbourReplies, have)
	vips := map[netip.Addr]bool{}
	for key := range have {
		vips[key.VIP.Addr()] = true
	}
	return slices.SortedFunc(maps.Keys(vips), netip.Addr.Compare), err
}

// solicitedNodes contains the multicast groups for neighbour solicitations (RFC 4291, section 2.7.1). A group's address
// ends with the last three bytes of the solicited address.
var solicitedNodes = netip.MustParsePrefix("ff02::1:ff00:0/104")

func solicitedNode(vip netip.Addr) netip.Addr {
	group, address := solicitedNodes.Addr().As16(), vip.As16()
	copy(group[13:], address[13:])
	return netip.AddrFrom16(group)
}

// joinGroups joins the multicast groups on which neighbour solicitations for the VIPs arrive. It leaves the groups that
// are no longer needed. The memberships outlive this process, because they are created as by "ip -6 address add GROUP
// dev IFACE autojoin".
func joinGroups(network *netlink.Handle, link netlink.Link, vips []netip.Addr) (joined []netip.Addr, err error) {
	want := map[netip.Addr]bool{}
	for _, vip := range vips {
		if vip.Is6() && !vip.Is4In6() {
			want[solicitedNode(vip)] = true
		}
	}
	addresses, err := netdev.Complete(func() ([]netlink.Addr, error) { return network.AddrList(link, netlink.FAMILY_V6) })
	if err != nil {
		return nil, fmt.Errorf("list the addresses of %s: %w", link.Attrs().Name, err)
	}
	for _, a := range addresses {
		group, _ := netip.AddrFromSlice(a.IP)
		switch {
		case a.Flags&unix.IFA_F_MCAUTOJOIN == 0 || !solicitedNodes.Contains(group):
		case want[group]:
			delete(want, group)
		default:
			if err := network.AddrDel(link, &a); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
				return nil, fmt.Errorf("leave the group %s on %s: %w", group, link.Attrs().Name, err)
			}
		}
	}
	for group := range want {
		one := &netlink.Addr{
			IPNet: &net.IPNet{IP: group.AsSlice(), Mask: net.CIDRMask(128, 128)}, Flags: unix.IFA_F_MCAUTOJOIN | unix.IFA_F_NODAD,
		}
		// Ignore EADDRINUSE, which means that the group is already joined. A link that goes down loses the address but
		// keeps the group membership.
		if err := network.AddrAdd(link, one); err != nil && !errors.Is(err, unix.EEXIST) && !errors.Is(err, unix.EADDRINUSE) {
			return joined, fmt.Errorf("join the group %s on %s: %w", group, link.Attrs().Name, err)
		}
		joined = append(joined, group)
	}
	return joined, nil
}

// leaveGroups leaves the groups of all VIPs.
func leaveGroups(network *netlink.Handle, h *netdev.Host, interfaces []string) error {
	var errs []error
	for _, link := range withTops(h, interfaces) {
		_, err := joinGroups(network, link, nil)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
