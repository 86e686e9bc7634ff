package l2

import (
	"net"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/netdev"
)

// layout decides on which links a VIP is announced. A VIP is announced only in its own network, and with only one MAC
// address there.
type layout struct {
	links    []*link
	own      map[string]bool      // MAC addresses of all interfaces of this host
	networks []netip.Prefix       // networks of all those interfaces
	replies  map[int][]netip.Addr // the VIPs last announced on each interface, by index; used to detect moves
}

// read records the MAC addresses and networks of the host.
func (y *layout) read(h *netdev.Host) {
	y.own, y.networks = map[string]bool{}, nil
	for _, l := range h.Links {
		if mac := l.Attrs().HardwareAddr; len(mac) == linkSize {
			y.own[mac.String()] = true
			y.networks = append(y.networks, networksOf(h.Addresses(l))...)
		}
	}
}

// networksOf returns the networks to which the given addresses belong. It omits link-local networks, because every link
// has the same ones.
func networksOf(addresses []netip.Prefix) (networks []netip.Prefix) {
	for _, p := range addresses {
		if !p.IsSingleIP() && !p.Addr().IsLinkLocalUnicast() {
			networks = append(networks, p.Masked())
		}
	}
	return networks
}

// setNetworks replaces the networks of a link. If the new list has no IPv4 network, the link keeps its old IPv4
// networks, and likewise for IPv6. Otherwise VIPs would move to other links whenever an interface briefly lacks its
// addresses.
func (l *link) setNetworks(now []netip.Prefix) {
	l.missing = false
	l.networks = append(slices.DeleteFunc(l.networks, func(p netip.Prefix) bool { return hasVersion(now, p.Addr()) }), now...)
}

func hasVersion(networks []netip.Prefix, of netip.Addr) bool {
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Addr().Is4() == of.Is4() })
}

// homes returns the links on which a VIP is currently announced. If several links are in the same LAN, only the first
// working link is used.
func (y *layout) homes(vip netip.Addr) (homes []*link) {
	for _, l := range y.candidates(vip) {
		if l.frames != nil && !slices.ContainsFunc(homes, l.sharesLAN) {
			homes = append(homes, l)
		}
	}
	return homes
}

// candidates returns the links on which vip could be announced. Normally these are the links whose network contains
// vip, and the longest prefix wins.
//
// If no link matches, all links are candidates, because a router could send the VIP's packets to any of them.
//
// That fallback is narrower if the VIP may belong elsewhere: another interface of the host matches it, or a configured
// interface is missing. An IPv4 VIP is then limited to links without an IPv4 network, and likewise for IPv6.
func (y *layout) candidates(vip netip.Addr) (found []*link) {
	best := -1
	for _, l := range y.links {
		best = max(best, longestMatch(l.networks, vip))
	}
	elsewhere := longestMatch(y.networks, vip) >= 0 || slices.ContainsFunc(y.links, func(l *link) bool { return l.missing })
	for _, l := range y.links {
		if longestMatch(l.networks, vip) == best && (best >= 0 || !elsewhere || !hasVersion(l.networks, vip)) {
			found = append(found, l)
		}
	}
	return found
}

// longestMatch returns the prefix length of the smallest network that contains an address, or -1.
func longestMatch(networks []netip.Prefix, address netip.Addr) int {
	bits := -1
	for _, p := range networks {
		if p.Contains(address) {
			bits = max(bits, p.Bits())
		}
	}
	return bits
}

// sharesLAN reports whether l is in the same LAN as the given link, which must come before l in layout.links.
func (l *link) sharesLAN(earlier *link) bool {
	return l.twin == earlier || l.index == earlier.index ||
		slices.ContainsFunc(l.networks, func(p netip.Prefix) bool { return slices.Contains(earlier.networks, p) })
}

// noteTwin is called when this host receives one of its own frames. If the frame was sent on one link and arrived on
// another, the two links are in the same LAN. noteTwin records that in link.twin, and reports whether the field
// changed.
func (y *layout) noteTwin(on *link, from net.HardwareAddr) bool {
	sender := slices.IndexFunc(y.links, func(l *link) bool { return l != on && slices.Equal(l.mac, from) })
	// If the source MAC address is the receiving link's own, it does not identify the sending link. All VLANs on an
	// interface share one address.
	if sender < 0 || slices.Equal(on.mac, from) {
		return false
	}
	receiver := slices.Index(y.links, on)
	earlier, later := y.links[min(sender, receiver)], y.links[max(sender, receiver)]
	if later.twin != nil && slices.Index(y.links, later.twin) <= min(sender, receiver) {
		return false
	}
	later.twin = earlier
	return true
}

// byInterface groups VIPs by the index of each interface that announces them.
func (y *layout) byInterface(vips []netip.Addr) map[int][]netip.Addr {
	all := map[int][]netip.Addr{}
	for _, vip := range vips {
		for _, l := range y.homes(vip) {
			all[l.index] = append(all[l.index], vip)
		}
	}
	return all
}

// moved reports whether any VIP is announced on different links than at the last call. If so, hosts need new
// announcements.
func (y *layout) moved(replies map[int][]netip.Addr) bool {
	before, now := homesByVIP(y.replies), homesByVIP(replies)
	y.replies = replies
	for vip, homes := range now {
		if was, known := before[vip]; known && !slices.Equal(was, homes) {
			return true
		}
	}
	return false
}

func homesByVIP(replies map[int][]netip.Addr) map[netip.Addr][]int {
	homes := map[netip.Addr][]int{}
	for index, vips := range replies {
		for _, vip := range vips {
			homes[vip] = append(homes[vip], index)
			slices.Sort(homes[vip])
		}
	}
	return homes
}
