package quic

import (
	"crypto/rand"
	"time"

	"golang.org/x/sys/unix"
)

// Sizes in bytes (RFC 9000, section 10.3).
const (
	resetTokenSize = 16
	minReset       = 5 + resetTokenSize
	maxIgnored     = 42 // quic-go does not answer packets up to this size with a stateless reset
)

// shortResets answers very small packets with a stateless reset, which quic-go does not do. A client sends only such
// packets while it waits for a response. If its worker has crashed and no reset comes, the client keeps waiting until
// its idle timeout.
type shortResets struct {
	key   []byte                       // the reset key of quicgo.Transport, so the tokens are the same
	owns  func(id [IDLength]byte) bool // reports whether this socket generated id; nil disables resets
	limit probeLimit
}

// resetIfShort sends a stateless reset if p has a connection ID that this socket did not generate, and is so small that
// quic-go would ignore it.
func (c *udpConn) resetIfShort(p packet) {
	r := &c.resets
	if len(p.data) > maxIgnored || len(p.data) <= minReset || r.owns == nil {
		return
	}
	id, long := destinationID(p.data)
	if long || len(id) != IDLength || r.owns([IDLength]byte(id)) {
		return
	}
	to := p.from.udpAddr()
	if !r.limit.allow(to.IP, time.Now()) {
		return
	}
	// Make the reset shorter than the packet, so that two servers cannot answer each other's resets forever.
	reset := make([]byte, len(p.data)-1)
	rand.Read(reset)
	reset[0] = 0x40 | reset[0]&0x3f
	copy(reset[len(reset)-resetTokenSize:], deriveKey(r.key, string(id)))
	_ = c.send(reset, replySource(p.control), to) // if this fails, the client's next packet triggers another reset
}

// replySource returns the control message that makes a reply leave from the address to which a packet was sent. It
// returns nil if the socket has only one address.
func replySource(control []byte) []byte {
	if info := controlValue(control, unix.SOL_IP, unix.IP_PKTINFO); len(info) == unix.SizeofInet4Pktinfo {
		return unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: [4]byte(info[8:])})
	}
	if info := controlValue(control, unix.SOL_IPV6, unix.IPV6_PKTINFO); len(info) == unix.SizeofInet6Pktinfo {
		return unix.PktInfo6(&unix.Inet6Pktinfo{Addr: [16]byte(info)})
	}
	return nil
}
