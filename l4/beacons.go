package l4

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/terms"
)

// Heartbeats cannot tell whether a peer has crashed or is only cut off from this node. The difference matters when the
// router still reaches both nodes, because segments of the peer's connections may then arrive here. So a node that has
// lost contact with a peer sends beacons to the VIPs, through the router. On whichever node receives a beacon, the XDP
// program records that the sender is alive (bpf/beacon.h).

// The number of beacons sent per heartbeat on each interface. Each beacon uses a different port, so that ECMP spreads
// them over the nodes.
const (
	beaconsPerPeer = 4 // for each peer that is down
	maxBeacons     = 64
)

// A beaconToken is the payload that identifies a node's beacons. Beacons do not carry the tunnel's secret tag, because
// a router without a route to the VIP forwards beacons to the Internet. A leaked token cannot be used to forge tunnel
// packets.
type beaconToken [8]byte

func tokenOf(seed [16]byte, node netip.Addr) beaconToken {
	h := hmac.New(sha256.New, seed[:])
	h.Write([]byte("lb beacon of " + node.String()))
	return beaconToken(h.Sum(nil))
}

// receiveBeacons returns the peers that are down and have sent a beacon since the last call.
func (d *Datapath) receiveBeacons() (senders []netip.Addr) {
	awaited := map[beaconToken]netip.Addr{}
	for _, peer := range d.down {
		awaited[tokenOf(d.steering.Seed, peer)] = peer
	}
	if len(awaited) > 0 {
		// Expect this node's own token too, because the router sends some beacons back to their sender.
		awaited[tokenOf(d.steering.Seed, d.planner.address)] = d.planner.address
	}
	// Map errors are ignored below. At worst a beacon counts as lost, and the next call repeats the writes.
	arrived := map[beaconToken]uint32{}
	_ = readMap(d.kernel.Beacons, arrived)
	for token := range arrived {
		if !awaited[token].IsValid() {
			_ = d.kernel.Beacons.Delete(token)
		}
	}
	for token, peer := range awaited {
		if arrived[token] != 0 {
			senders = append(senders, peer)
		}
		_ = d.kernel.Beacons.Put(token, uint32(0))
	}
	return senders
}

// sendBeacons sends beacons on each client-facing interface while a peer is down.
func (d *Datapath) sendBeacons() {
	d.mu.Lock()
	count, token := min(beaconsPerPeer*len(d.down), maxBeacons), tokenOf(d.steering.Seed, d.planner.address)
	links := d.clientInterfaces()
	var vips []netip.Addr
	var lans []netip.Prefix
	if count > 0 {
		vips = slices.Collect(maps.Keys(d.applied.routes))
		for _, l := range links {
			lans = append(lans, d.host.Addresses(l)...)
		}
	}
	d.mu.Unlock()
	if len(vips) > 0 {
		held, _ := d.RepliesFor() // after an error, some beacons are wasted
		vips = beaconTargets(vips, held, lans, time.Now())
	}
	if len(vips) == 0 {
		return
	}
	for range count {
		to, found := d.closedPort(vips[rand.N(len(vips))])
		if !found {
			continue
		}
		for _, l := range links {
			d.beacons.send(token, to, l.Attrs().Index)
		}
	}
}

// beaconTargets returns the VIPs to which beacons may go now. For a VIP in one of the node's LANs, the kernel sends up to three
// ARP requests, and switches limit their rate. So such VIPs take turns, one per second. Those that this node holds are left
// out, because nobody would answer.
func beaconTargets(vips, held []netip.Addr, lans []netip.Prefix, now time.Time) (targets []netip.Addr) {
	var onLink []netip.Addr
	for _, vip := range vips {
		if !slices.ContainsFunc(lans, func(p netip.Prefix) bool { return !p.IsSingleIP() && p.Contains(vip) }) {
			targets = append(targets, vip)
		} else if !slices.Contains(held, vip) {
			onLink = append(onLink, vip)
		}
	}
	if len(onLink) == 0 {
		return targets
	}
	slices.SortFunc(onLink, netip.Addr.Compare)
	return append(targets, onLink[uint64(now.Unix())%uint64(len(onLink))])
}

// closedPort returns a random UDP port of vip that no service uses, so that a beacon is not forwarded to a backend.
// closedPort first tries a port above 1023. If that port is taken, it tries a low port, because a service may cover all
// the high ports.
func (d *Datapath) closedPort(vip netip.Addr) (netip.AddrPort, bool) {
	const systemPorts = 1024
	for _, port := range []uint16{systemPorts + rand.N[uint16](1<<16-systemPorts), 1 + rand.N[uint16](systemPorts-1)} {
		if to := netip.AddrPortFrom(vip, port); !d.servesUDP(to) {
			return to, true
		}
	}
	return netip.AddrPort{}, false
}

func (d *Datapath) servesUDP(at netip.AddrPort) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, vip := d.applied.vipAt(at.Addr())
	return slices.ContainsFunc(vip.Port[:vip.Ports], func(s bpf.Served) bool {
		return terms.Protocol(s.Protocol) == terms.UDP && at.Port()-binary.BigEndian.Uint16(s.Port[:]) <= s.More
	})
}

// beaconSockets holds a UDP socket for each IP version, or -1 if the host lacks that version.
type beaconSockets struct{ v4, v6 int }

// openBeaconSockets opens the sockets in the caller's network namespace.
func openBeaconSockets() *beaconSockets {
	open := func(family int) int {
		fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return -1
		}
		return fd
	}
	return &beaconSockets{open(unix.AF_INET), open(unix.AF_INET6)}
}

// send sends one beacon. It specifies the outgoing interface, so that the kernel ignores the VIP's local route. A
// failed send counts as a lost beacon.
func (s *beaconSockets) send(token beaconToken, to netip.AddrPort, link int) {
	if a, port := to.Addr(), int(to.Port()); a.Is4() {
		_ = unix.Sendmsg(s.v4, token[:], unix.PktInfo4(&unix.Inet4Pktinfo{Ifindex: int32(link)}),
			&unix.SockaddrInet4{Addr: a.As4(), Port: port}, 0)
	} else {
		_ = unix.Sendmsg(s.v6, token[:], unix.PktInfo6(&unix.Inet6Pktinfo{Ifindex: uint32(link)}),
			&unix.SockaddrInet6{Addr: a.As16(), Port: port}, 0)
	}
}

func (s *beaconSockets) close() error {
	if s == nil {
		return nil
	}
	return errors.Join(ignoring(unix.EBADF, unix.Close(s.v4)), ignoring(unix.EBADF, unix.Close(s.v6)))
}

// isUnplugged reports whether all interfaces that lead to peers have lost their link. In that case, missing replies say
// nothing about the peers' health.
func (d *Datapath) isUnplugged() bool {
	for index := range d.tunnels {
		if l := d.host.At(index); l != nil && l.Attrs().RawFlags&unix.IFF_LOWER_UP != 0 {
			return false
		}
	}
	return len(d.tunnels) > 0
}
