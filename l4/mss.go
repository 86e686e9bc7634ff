package l4

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/ippacket"
	"github.com/cirque-lb/lb/internal/steering"
)

// maxOverhead returns the size of the longest tunnel header between nodes.
func maxOverhead(node netip.Addr) int {
	if node.Is6() {
		return bpf.Overhead6 + (maxChain-1)*bpf.HopOverhead6
	}
	return bpf.Overhead + (maxChain-1)*bpf.HopOverhead
}

const maxSegment = 32767 // limit of TCP_MAXSEG

// segmentLimit returns the MSS at which a client's largest segment, plus the tunnel header, still fits the path MTU to
// peers. It returns 0 if no limit is needed. For example, with an MTU of 1500 on both sides and 60 bytes of overhead,
// an IPv4 VIP gets an MSS of 1400.
func segmentLimit(vip netip.Addr, clients, peerMTU, overhead int) int {
	room := peerMTU - overhead
	if peerMTU == 0 || room >= clients {
		return 0
	}
	headers := ippacket.TCPHeaders6
	if vip.Is4() {
		headers = ippacket.TCPHeaders4
	}
	return min(room-headers, maxSegment)
}

// limitSegments sets the MSS of the VIPs' listening sockets. Clients receive the MSS in the SYN-ACK.
func (d *Datapath) limitSegments() error {
	clients := d.clientMTU()
	d.mss = 0
	for _, b := range d.steering.Binds {
		if !d.isVIP(b.Bind.Addr()) {
			continue
		}
		limit := segmentLimit(b.Bind.Addr().Unmap(), clients, d.peerMTU, maxOverhead(d.planner.address))
		if limit > 0 && (d.mss == 0 || limit < d.mss) {
			d.mss = limit
		}
		if err := limitSockets(b, limit, d.upkeep.sockets); err != nil {
			return err
		}
	}
	return nil
}

func limitSockets(b steering.SteeredBind, limit int, sockets map[uint64]int) error {
	for slot, fd := range b.Sockets {
		if err := limitSocket(fd, limit, sockets); err != nil {
			return fmt.Errorf("limit segments to slot %d of %s to %d bytes: %w", slot, b.Bind, limit, err)
		}
	}
	return nil
}

// limitSocket sets the MSS of a listening socket. The socket's owner may have closed fd since the last Apply, and the
// number may now refer to something else. So limitSocket first checks that the socket's cookie is a key of the given
// map.
func limitSocket(fd, limit int, sockets map[uint64]int) error {
	own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return ignoring(unix.EBADF, err)
	}
	defer unix.Close(own)
	cookie, _ := cookieOf(own) // 0 if the descriptor is not a socket
	if _, known := sockets[cookie]; !known {
		return nil
	}
	return unix.SetsockoptInt(own, unix.IPPROTO_TCP, unix.TCP_MAXSEG, limit)
}

func (d *Datapath) isVIP(a netip.Addr) bool {
	return d.applied.routes[a.Unmap()]
}

// clientMTU returns the largest MTU of the interfaces that receive packets.
func (d *Datapath) clientMTU() (longest int) {
	for _, l := range d.clientInterfaces() {
		longest = max(longest, l.Attrs().MTU)
	}
	return longest
}
