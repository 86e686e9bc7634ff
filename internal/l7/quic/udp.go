package quic

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
)

// udpConn is the UDP socket that quic-go uses. It adds support for generic receive offload (GRO). It makes raw system
// calls, which is safe because they never block. During an ordinary system call, the Go scheduler might hand the
// processor to another thread.
type udpConn struct {
	*net.UDPConn
	raw    syscall.RawConn
	ipv6   bool
	probes probeLimit
	resets shortResets
	burst  burst
	// accepts decides whether to keep a packet that may have reached the wrong socket; see udpConn.misrouted. It may be
	// nil.
	accepts func(id []byte, longHeader bool) bool
	drops   func(source netip.Addr) bool // may be nil

	// These fields belong to the goroutine that reads.
	batch    *batch // nil while the socket is empty
	lastFrom sockaddr
	lastAddr *net.UDPAddr // lastFrom as a net.UDPAddr
}

// packet is the payload of one UDP datagram, with its control messages: ECN and destination.
type packet struct {
	from          sockaddr
	control, data []byte
}

// openUDP creates a udpConn from a duplicate of the bound socket fd.
func openUDP(fd int) (*udpConn, error) {
	own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(own), "quic")
	defer file.Close() // FilePacketConn duplicates it once more
	conn, err := net.FilePacketConn(file)
	if err != nil {
		return nil, err
	}
	udp, ok := conn.(*net.UDPConn)
	if !ok {
		conn.Close()
		return nil, errors.New("not a UDP socket")
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_UDP, unix.UDP_GRO, 1) // without it, packets arrive one by one
	raw, err := udp.SyscallConn()
	return &udpConn{UDPConn: udp, raw: raw, ipv6: len(udp.LocalAddr().(*net.UDPAddr).IP) == net.IPv6len}, err
}

// ReadBatch passes the next packet to quic-go, which would otherwise call recvmmsg itself.
func (c *udpConn) ReadBatch(messages []ipv4.Message, _ int) (int, error) {
	p, err := c.read()
	for err == nil && c.misrouted(p) {
		p, err = c.read()
	}
	if err != nil {
		return 0, err
	}
	c.fill(&messages[0], p)
	return 1, nil
}

// misrouted reports whether p, the packet just read, belongs to another socket. That can happen because GRO merges
// packets from the same source port, even if they belong to different connections. The first packet's connection ID
// then selects the socket for all of them.
func (c *udpConn) misrouted(p packet) bool {
	id, long := destinationID(p.data)
	return !bytes.Equal(id, c.batch.firstID) && c.accepts != nil && !c.accepts(id, long)
}

// fill copies p into m for quic-go. Never pass it a packet that belongs to another live socket, because it may answer
// an unknown connection ID with a stateless reset.
func (c *udpConn) fill(m *ipv4.Message, p packet) {
	c.resetIfShort(p)
	if p.from != c.lastFrom {
		c.lastFrom, c.lastAddr = p.from, p.from.udpAddr()
	}
	m.Addr, m.N, m.NN = c.lastAddr, copy(m.Buffers[0], p.data), copy(m.OOB, p.control)
}

// read waits for a packet, which is valid until the next call.
func (c *udpConn) read() (packet, error) {
	for {
		if c.batch == nil || c.batch.at == c.batch.count {
			if err := c.raw.Read(c.receive); err != nil {
				return packet{}, err
			}
		}
		if p := c.batch.next(); c.drops == nil || !c.drops(p.from.addr()) {
			return p, nil
		}
	}
}

// receive fills the batch, and reports whether it has packets.
func (c *udpConn) receive(fd uintptr) bool {
	if c.batch == nil {
		c.batch = batches.Get().(*batch)
	}
	if !c.batch.receive(fd) {
		batches.Put(c.batch)
		c.batch = nil
	}
	return c.batch != nil
}

// WriteMsgUDP sends a packet, or several with generic segmentation offload (GSO).
func (c *udpConn) WriteMsgUDP(data, control []byte, to *net.UDPAddr) (n, controlled int, err error) {
	if isProbe(data, control) && !c.probes.allow(to.IP, time.Now()) {
		return len(data), len(control), nil
	}
	return len(data), len(control), c.sendJoined(data, control, to)
}

func (c *udpConn) send(data, control []byte, to *net.UDPAddr) error {
	w := writes.Get().(*write)
	defer writes.Put(w)
	w.to = newSockaddr(to, c.ipv6)
	describe(&w.header, &w.vector, &w.to, data, control)
	if err := c.raw.Write(w.call); err != nil {
		return err
	}
	// Report only the two errors that quic-go needs: EMSGSIZE to find the MTU, and EIO to turn GSO off. Any other
	// error, as from a missing route or a packet filter, would make quic-go end the connection. Hide those errors, so
	// that they look like packet loss.
	if w.errno == unix.EMSGSIZE || w.errno == unix.EIO {
		return os.NewSyscallError("sendmsg", w.errno)
	}
	return nil
}

// write holds the arguments and the result of sendmsg.
type write struct {
	header unix.Msghdr
	vector unix.Iovec
	to     sockaddr
	errno  syscall.Errno
	call   func(fd uintptr) (done bool)
}

var writes = sync.Pool{New: func() any {
	w := new(write)
	w.call = func(fd uintptr) bool {
		_, _, w.errno = syscall.RawSyscall(unix.SYS_SENDMSG, fd, uintptr(unsafe.Pointer(&w.header)), unix.MSG_DONTWAIT)
		return w.errno != unix.EAGAIN
	}
	return w
}}

func describe(h *unix.Msghdr, vector *unix.Iovec, peer *sockaddr, data, control []byte) {
	vector.Base = unsafe.SliceData(data)
	vector.SetLen(len(data))
	*h = unix.Msghdr{Name: &peer[0], Namelen: uint32(len(peer)), Iov: vector, Iovlen: 1, Control: unsafe.SliceData(control)}
	h.SetControllen(len(control))
}

const (
	batchSize  = 8        // messages per system call
	maxMessage = 64 << 10 // maximum size in bytes of a message that GRO merges from several packets
	maxControl = 128      // bytes of control messages; the worst case is 120, for IPv4 on an IPv6 socket
)

// batch holds the result of one recvmmsg call. Idle sockets hold no batch.
type batch struct {
	headers [batchSize]struct {
		unix.Msghdr
		length uint32
	}
	vectors [batchSize]unix.Iovec
	control [batchSize][maxControl]byte
	from    [batchSize]sockaddr
	data    [batchSize][maxMessage]byte

	count   int    // number of messages received
	at      int    // index of the message that holds the next packet
	offset  int    // offset of the next packet in that message
	segment int    // size of the packets in that message
	firstID []byte // destination connection ID of that message's first packet
}

var batches = sync.Pool{New: func() any { return new(batch) }}

func (b *batch) receive(fd uintptr) bool {
	for i := range b.headers {
		b.from[i] = sockaddr{}
		describe(&b.headers[i].Msghdr, &b.vectors[i], &b.from[i], b.data[i][:], b.control[i][:])
	}
	n, _, errno := syscall.RawSyscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(&b.headers)), batchSize, unix.MSG_DONTWAIT, 0, 0)
	b.count, b.at = int(n), 0
	return errno == 0 // treat any error as "no packets": unconnected sockets do not report network errors
}

func (b *batch) next() packet {
	h := &b.headers[b.at]
	p := packet{b.from[b.at], b.control[b.at][:h.Controllen], b.data[b.at][b.offset:h.length]}
	if b.offset == 0 {
		b.segment = segmentSize(p.control)
		b.firstID, _ = destinationID(p.data)
	}
	if len(p.data) > b.segment {
		p.data = p.data[:b.segment]
		b.offset += b.segment
	} else {
		b.at, b.offset = b.at+1, 0
	}
	return p
}

// segmentSize returns the size of the packets in a message. The last one may be shorter.
func segmentSize(control []byte) int {
	if size := controlValue(control, unix.SOL_UDP, unix.UDP_GRO); len(size) == 4 {
		return int(binary.NativeEndian.Uint32(size))
	}
	return maxMessage
}

// controlValue returns the data of a control message, or nil.
func controlValue(control []byte, level, kind int32) []byte {
	for len(control) >= unix.SizeofCmsghdr {
		h, value, rest, _ := unix.ParseOneSocketControlMessage(control) // on error, rest is empty and the loop ends
		if h.Level == level && h.Type == kind {
			return value
		}
		control = rest
	}
	return nil
}

// sockaddr is a struct sockaddr_in or sockaddr_in6. An IPv6 zone is written as an interface index, not as a name.
type sockaddr [unix.SizeofSockaddrInet6]byte

func newSockaddr(a *net.UDPAddr, ipv6 bool) (s sockaddr) {
	binary.BigEndian.PutUint16(s[2:], uint16(a.Port))
	if !ipv6 {
		binary.NativeEndian.PutUint16(s[:], unix.AF_INET)
		copy(s[4:], a.IP.To4())
		return s
	}
	binary.NativeEndian.PutUint16(s[:], unix.AF_INET6)
	copy(s[8:], a.IP.To16())
	if a.Zone != "" {
		zone, _ := strconv.Atoi(a.Zone) // cannot fail: sockaddr.udpAddr formatted the zone as a number
		binary.NativeEndian.PutUint32(s[24:], uint32(zone))
	}
	return s
}

func (s sockaddr) addr() netip.Addr {
	if binary.NativeEndian.Uint16(s[:]) == unix.AF_INET6 {
		return netip.AddrFrom16([16]byte(s[8:]))
	}
	return netip.AddrFrom4([4]byte(s[4:]))
}

func (s sockaddr) udpAddr() *net.UDPAddr {
	a := &net.UDPAddr{IP: s[4:8], Port: int(binary.BigEndian.Uint16(s[2:]))}
	if binary.NativeEndian.Uint16(s[:]) == unix.AF_INET6 {
		a.IP = s[8:24]
		if zone := binary.NativeEndian.Uint32(s[24:]); zone != 0 {
			a.Zone = strconv.Itoa(int(zone))
		}
	}
	return a
}
