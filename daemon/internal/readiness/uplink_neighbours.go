package readiness

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/netdev"
)

// Times and bounds of probes.
const (
	silentAfter = 1400 * time.Millisecond
	// A neighbour counts as silent after silentProbes unanswered probes in a row, spanning at least silentAfter.
	silentProbes = 12
	lostAfter    = 400 * time.Millisecond // after this long without a reply, probes are repeated quickly

	// An interface counts as working if it receives this many unicast packets per second, whatever happens to the
	// probes.
	workingRate = 100

	// If it took doubtProbes probes to get a reply, there was a short outage. A peer may have lost even more probes in
	// that outage, and reported a fault. This node therefore waits for doubtFor before it counts its own check as
	// passed. Otherwise it could confirm the fault before the peer has measured again.
	doubtFor, doubtProbes = time.Second, 3

	slowAfter = 10 * time.Second // after this much silence, probe only every slowEvery, since probes are broadcasts
	slowEvery = 2 * time.Second

	maxHosts   = 8   // maximum number of hosts that a group probes at once
	maxReplies = 256 // maximum number of replies read from each socket in one measurement
)

// Types of ICMPv6 messages (RFC 4861 section 4), and the size of an ARP message for IPv4 over Ethernet (RFC 826).
const (
	solicitation, advertisement = 135, 136
	arpSize                     = 28
)

var broadcast = [6]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// probes sends ARP requests and neighbour solicitations. Replies queue in the sockets until the next measurement, so no
// reply is missed if the process is not scheduled for a while. The probes bypass the kernel's neighbour table, because
// a failed entry there would stop real traffic.
type probes struct {
	arp, icmp int // socket descriptors, or -1 if unavailable
	groups    map[groupKey]*group

	now time.Time
	// replies holds the hosts that have replied since the last measurement. For an ARP reply, the value is the host's
	// MAC address.
	replies map[probedHost][6]byte
}

// probedHost is a neighbour.
type probedHost struct {
	link    int
	address netip.Addr
}

// groupKey identifies a group. The key names a gateway or, if the address is zero, stands for any host on the link.
type groupKey probedHost

// group is a set of hosts of which at least one must reply.
type group struct {
	passed time.Time // when the last answered probe was sent
	failed time.Time // when the last probe that is known to be unanswered was sent
	silent bool

	probeTarget netip.Addr // the host that replied last, and the only host to get the next probe
	mac         [6]byte
	hosts       []netip.Addr // the hosts to which the last probes went
	own         []netip.Prefix

	unanswered  int       // consecutive unanswered probes
	first, last time.Time // when the first and the last unanswered probe were sent
	resumed     time.Time // when a reply last ended an outage; see doubtFor
	received    uint64    // unicast packets that the interface had received at countedAt
	countedAt   time.Time
	isBusy      bool      // the interface receives at least workingRate packets per second
	used        time.Time // time of the last measurement with this group
}

func openProbes() *probes {
	p := &probes{groups: map[groupKey]*group{}}
	p.arp = openSocket(unix.AF_PACKET, unix.SOCK_DGRAM, int(netdev.NetworkOrder(unix.ETH_P_ARP)), func(fd int) error {
		// Accept only ARP replies. On a large LAN, other hosts' requests would fill the socket's buffer.
		onlyReplies := []unix.SockFilter{
			{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: 6},
			{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: 2, Jf: 1},
			{Code: unix.BPF_RET | unix.BPF_K, K: arpSize},
			{Code: unix.BPF_RET | unix.BPF_K},
		}
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
			&unix.SockFprog{Len: uint16(len(onlyReplies)), Filter: &onlyReplies[0]})
	})
	p.icmp = openSocket(unix.AF_INET6, unix.SOCK_RAW, unix.IPPROTO_ICMPV6, func(fd int) error {
		// Under ip-vrf(8), a new socket is bound to the VRF device. Undo that, because neighbour discovery arrives only
		// at the VRF's member interfaces. The error can be ignored: a process that may open this socket may also unbind
		// it.
		_ = unix.SetsockoptString(fd, unix.SOL_SOCKET, unix.SO_BINDTODEVICE, "")
		return errors.Join(netdev.PassICMPv6(fd, advertisement),
			unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_UNICAST_HOPS, 255)) // RFC 4861 section 7.1.1
	})
	return p
}

// openSocket returns a non-blocking socket, or -1.
func openSocket(family, kind, protocol int, configure func(fd int) error) int {
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, protocol)
	if err != nil {
		return -1
	}
	if configure(fd) != nil {
		unix.Close(fd)
		return -1
	}
	return fd
}

func (p *probes) close() (err error) {
	for _, fd := range []int{p.arp, p.icmp} {
		if fd >= 0 {
			err = errors.Join(err, unix.Close(fd))
		}
	}
	return err
}

// begin starts a measurement. It removes the groups that the previous measurement did not use, and reads the replies.
func (p *probes) begin(now time.Time) {
	maps.DeleteFunc(p.groups, func(_ groupKey, g *group) bool { return !g.used.Equal(p.now) })
	p.now, p.replies = now, map[probedHost][6]byte{}
	b := make([]byte, 64)
	for _, fd := range []int{p.arp, p.icmp} {
		for range maxReplies {
			n, sender, err := unix.Recvfrom(fd, b, 0)
			if err != nil {
				break
			}
			switch from := sender.(type) {
			case *unix.SockaddrLinklayer:
				if n >= arpSize && from.Pkttype == unix.PACKET_HOST {
					p.replies[hostOn(from.Ifindex, netip.AddrFrom4([4]byte(b[14:])))] = [6]byte(b[8:])
				}
			case *unix.SockaddrInet6:
				if n >= 24 {
					p.replies[hostOn(int(from.ZoneId), netip.AddrFrom16([16]byte(b[8:])))] = [6]byte{}
				}
			}
		}
	}
}

// hostOn returns the key under which a reply is recorded. The key includes the link only for IPv6 link-local addresses,
// because the kernel may attribute other replies to an underlying device instead of the probed interface.
func hostOn(link int, address netip.Addr) probedHost {
	if address.Is4() || !address.IsLinkLocalUnicast() {
		link = 0
	}
	return probedHost{link, address}
}

// probe evaluates a group's last probes, and sends the next ones. If a host has replied, only that host is probed
// again. Otherwise probe calls `find`, which returns the hosts to try (best first) and the link's own addresses. If no
// host can be probed, the group counts as passing.
func (p *probes) probe(link netlink.Link, gateway netip.Addr, find func() ([]netip.Addr, []netip.Prefix)) *group {
	key := groupKey{link.Attrs().Index, gateway}
	if p.groups[key] == nil {
		p.groups[key] = &group{}
	}
	g := p.groups[key]
	if g.used.Equal(p.now) {
		return g // already probed, as when a router is also the default gateway
	}
	g.used = p.now
	if s := link.Attrs().Statistics; s != nil {
		g.count(s.RxPackets-min(s.RxPackets, s.Multicast), p.now)
	}
	if g.evaluate(key.link, p.replies, p.now) {
		p.send(link, g.probeTarget, g.mac, g.own)
		g.sent([]netip.Addr{g.probeTarget}, p.now)
		return g
	}
	if g.unanswered >= silentProbes && p.now.Sub(g.first) > slowAfter && p.now.Sub(g.last) < slowEvery {
		return g
	}
	var hosts, probed []netip.Addr
	hosts, g.own = find()
	for _, h := range hosts {
		if len(probed) < maxHosts && !slices.Contains(probed, h) && p.send(link, h, broadcast, g.own) {
			probed = append(probed, h)
		}
	}
	if probed == nil {
		*g = group{passed: p.now, own: g.own, used: p.now}
		return g
	}
	g.sent(probed, p.now)
	return g
}

// count updates isBusy from the interface's packet counter. Some drivers refresh the counter only every 2 s, so isBusy
// keeps its value while the counter stands still for up to 2 s.
func (g *group) count(received uint64, now time.Time) {
	elapsed := now.Sub(g.countedAt)
	if elapsed < lostAfter || received == g.received && elapsed < 2*time.Second {
		return
	}
	g.isBusy = received > g.received && float64(received-g.received) >= workingRate*elapsed.Seconds()
	g.received, g.countedAt = received, now
}

// isOverdue reports whether the reply to a probe is overdue, in which case the next measurement should follow soon.
func (p *probes) isOverdue() bool {
	for _, g := range p.groups {
		if g.unanswered > 1 && g.unanswered <= silentProbes && p.now.Sub(g.first) >= lostAfter {
			return true
		}
	}
	return false
}

// evaluate reports whether a host has replied.
func (g *group) evaluate(link int, replies map[probedHost][6]byte, now time.Time) bool {
	for _, h := range g.hosts {
		if mac, replied := replies[hostOn(link, h)]; replied {
			if g.unanswered >= doubtProbes {
				g.resumed = now
			}
			if now.Sub(g.resumed) >= doubtFor {
				g.passed = g.last
			}
			g.silent, g.probeTarget, g.mac, g.unanswered = false, h, mac, 0
			return true
		}
	}
	g.failed = g.last
	// A saturated link drops some probes, so excuse unanswered probes while the interface is busy. Stop excusing them
	// after slowAfter, because saturation would not drop every probe for that long. The gateway may really be gone,
	// while traffic from the LAN keeps the interface busy.
	isExcused := g.isBusy && now.Sub(g.first) < slowAfter
	g.silent = g.unanswered >= silentProbes && now.Sub(g.first) >= silentAfter && !isExcused
	return false
}

func (g *group) sent(hosts []netip.Addr, now time.Time) {
	g.unanswered++
	if g.unanswered == 1 {
		g.first = now
	}
	g.hosts, g.last = hosts, now
}

// probeTargets returns addresses that other nodes can probe: one address of this host per IP version, and the address
// of the neighbour that replies.
func (g *group) probeTargets() (all []netip.Addr) {
	for _, is4 := range []bool{true, false} {
		if i := slices.IndexFunc(g.own, func(n netip.Prefix) bool { return n.Addr().Is4() == is4 && n.Addr().IsGlobalUnicast() }); i >= 0 {
			all = append(all, g.own[i].Addr())
		}
	}
	if g.probeTarget.IsValid() {
		all = append(all, g.probeTarget)
	}
	return all
}

// sourceFor returns the link's address that is in the neighbour's network. Failing that, it returns any address of the
// same IP version, or the zero value.
func sourceFor(neighbour netip.Addr, own []netip.Prefix) (source netip.Prefix) {
	for _, n := range own {
		if n.Contains(neighbour) {
			return n
		}
		if n.Addr().Is4() == neighbour.Is4() {
			source = n
		}
	}
	return source
}

// send sends a probe, and reports whether the host can be probed. A failed write counts as a lost probe.
func (p *probes) send(link netlink.Link, to netip.Addr, mac [6]byte, own []netip.Prefix) bool {
	l, source := link.Attrs(), sourceFor(to, own)
	if len(l.HardwareAddr) != len(mac) || l.RawFlags&(unix.IFF_NOARP|unix.IFF_LOOPBACK) != 0 || !source.IsValid() {
		return false
	}
	if to.Is6() {
		const sourceLinkAddress = 1 // the option's type; its length below is 1, in units of 8 bytes
		message := slices.Concat([]byte{solicitation, 7: 0}, to.AsSlice(), []byte{sourceLinkAddress, 1}, l.HardwareAddr)
		_, _ = unix.SendmsgN(p.icmp, message, unix.PktInfo6(&unix.Inet6Pktinfo{Ifindex: uint32(l.Index)}),
			&unix.SockaddrInet6{Addr: to.As16(), ZoneId: uint32(l.Index)}, 0)
		return p.icmp >= 0
	}
	request := []byte{0, 1, 8, 0, 6, 4, 0, 1} // ARP header: Ethernet, IPv4, address lengths 6 and 4, request
	receiver := &unix.SockaddrLinklayer{Ifindex: l.Index, Protocol: netdev.NetworkOrder(unix.ETH_P_ARP), Halen: uint8(len(mac))}
	copy(receiver.Addr[:], mac[:])
	_ = unix.Sendto(p.arp,
		slices.Concat(request, l.HardwareAddr, source.Addr().AsSlice(), make([]byte, len(mac)), to.AsSlice()), 0, receiver)
	return p.arp >= 0
}
