package l2

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/netdev"
)

// link is an interface with the sockets that send and receive ARP and neighbour discovery.
type link struct {
	// name is the configured interface. If it is part of a bond or bridge, the other fields describe that bond or
	// bridge.
	name  string
	index int
	mac   net.HardwareAddr

	addresses []netip.Prefix
	networks  []netip.Prefix // last known networks, kept because addresses may vanish with the link
	missing   bool           // the interface has never existed, so its networks are unknown
	twin      *link          // a link that is in the same LAN and comes before this one in layout.links

	frames *os.File // sends all frames and receives ARP; nil while the interface is missing
	icmp   *os.File // receives neighbour discovery; nil without IPv6
	tap    *os.File // see Announcer.tapLinks; normally nil
}

// refresh updates l from the interface's current state. The result is true if refresh opened new sockets, for example
// because the name now refers to a different interface.
func (l *link) refresh(h *netdev.Host) (opened bool, err error) {
	named := h.Named(l.name)
	if named == nil {
		l.close()
		return false, fmt.Errorf("find the interface %s: it does not exist", l.name)
	}
	top := h.Top(named)
	iface := top.Attrs()
	l.addresses = h.Addresses(top)
	l.setNetworks(networksOf(l.addresses))
	if iface.RawFlags&unix.IFF_RUNNING == 0 {
		l.close()
		return false, fmt.Errorf("%s has no link", l.name)
	}
	if len(iface.HardwareAddr) != linkSize {
		l.close()
		return false, fmt.Errorf("%s is not an Ethernet interface, so ARP and neighbour discovery are not used there", l.name)
	}
	l.mac = iface.HardwareAddr
	if l.frames != nil && l.index == iface.Index {
		return false, nil
	}
	l.close()
	l.index = iface.Index
	l.frames, err = openFrames(l.index, unix.ETH_P_ARP, nil)
	if err != nil {
		return false, fmt.Errorf("receive ARP on %s: %w", l.name, err)
	}
	l.icmp, err = openICMP(l.index)
	if err != nil && !errors.Is(err, unix.EAFNOSUPPORT) {
		return true, fmt.Errorf("receive neighbour discovery on %s: %w", l.name, err)
	}
	return true, nil
}

func (l *link) close() {
	for _, f := range []*os.File{l.frames, l.icmp, l.tap} {
		if f != nil {
			f.Close() // ends the goroutine that receives from f
		}
	}
	l.frames, l.icmp, l.tap, l.twin = nil, nil, nil, nil
}

// onlyAdvertisements is a socket filter for IPv6 frames. It passes neighbour advertisements that no router has forwarded.
var onlyAdvertisements = []unix.SockFilter{
	{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: ethernetSize + 6}, // the next header and the hop limit
	{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.IPPROTO_ICMPV6<<8 | 255, Jf: 3},
	{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: ethernetSize + ip6Size},
	{Code: unix.BPF_JMP | unix.BPF_JEQ, K: advertisement, Jf: 1},
	{Code: unix.BPF_RET, K: maxFrame},
	{Code: unix.BPF_RET},
}

const maxFrame = 1514 // longer frames are truncated

// enlargeBuffer makes room for a burst of maxReceived frames. The default size holds about 250.
func enlargeBuffer(fd int) {
	const size = maxReceived * 1024 // the kernel also counts its own data about each frame
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, size) != nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, size) // a smaller buffer suffices for few VIPs
	}
}

// openFrames opens a packet socket that receives only one protocol, so it adds no cost to other packets.
func openFrames(index int, protocol uint16, filter []unix.SockFilter) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	enlargeBuffer(fd)
	if filter != nil {
		err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
			&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: netdev.NetworkOrder(protocol), Ifindex: index})
	}
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), "frames"), nil
}

// openICMP opens an ICMPv6 socket for neighbour discovery. A packet socket is not used, because it would have to
// inspect every IPv6 packet.
func openICMP(index int) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_ICMPV6)
	if err != nil {
		return nil, err
	}
	enlargeBuffer(fd)
	err = errors.Join(
		netdev.PassICMPv6(fd, solicitation, advertisement),
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVHOPLIMIT, 1),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BINDTOIFINDEX, index),
	)
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), "icmp6"), nil
}

// send sends an Ethernet frame.
func (l *link) send(frame []byte) error {
	if l.frames == nil {
		return nil // refresh reports the missing interface
	}
	to := &unix.SockaddrLinklayer{Ifindex: l.index, Protocol: uint16(frame[12]) | uint16(frame[13])<<8, Halen: linkSize}
	copy(to.Addr[:], frame)
	return control(l.frames, func(fd int) error { return unix.Sendto(fd, frame, 0, to) })
}

func control(f *os.File, do func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) { failed = do(int(fd)) })
	return errors.Join(err, failed)
}

const retryReceive = 100 * time.Millisecond // after an error

// receiveFrames calls deliver() for each message from a packet socket. It returns when the socket is closed.
func receiveFrames(from *os.File, deliver func(message)) {
	frame := make([]byte, maxFrame)
	for {
		n, err := from.Read(frame)
		if errors.Is(err, os.ErrClosed) {
			return
		}
		if err != nil || n < ethernetSize { // ENETDOWN: the interface is down for now
			time.Sleep(retryReceive)
			continue
		}
		if m, ok := parseFrame(frame[:n]); ok {
			deliver(m)
		}
	}
}

// receiveNeighbours calls deliver() for each neighbour discovery message that arrives. It returns when the socket is
// closed.
func receiveNeighbours(from *os.File, deliver func(message)) {
	raw, err := from.SyscallConn()
	if err != nil {
		return
	}
	body, extra := make([]byte, 512), make([]byte, 64)
	for {
		var n, more int
		var sender unix.Sockaddr
		closed := raw.Read(func(fd uintptr) bool {
			n, more, _, sender, err = unix.Recvmsg(int(fd), body, extra, 0)
			return !errors.Is(err, unix.EAGAIN)
		})
		if closed != nil {
			return
		}
		if err != nil {
			time.Sleep(retryReceive)
			continue
		}
		source, ok := sender.(*unix.SockaddrInet6)
		// Accept only packets from this link. Any router on the way would have lowered the hop limit from 255.
		if !ok || hopLimit(extra[:more]) != 255 {
			continue
		}
		if m, ok := parseNeighbour(body[:n], netip.AddrFrom16(source.Addr)); ok {
			deliver(m)
		}
	}
}

// hopLimit returns the hop limit of a received packet, or 0 if it is unknown.
func hopLimit(control []byte) int {
	messages, err := unix.ParseSocketControlMessage(control)
	if err != nil {
		return 0
	}
	for _, m := range messages {
		if m.Header.Level == unix.IPPROTO_IPV6 && m.Header.Type == unix.IPV6_HOPLIMIT && len(m.Data) >= 4 {
			return int(m.Data[0]) // little-endian; the kernel writes an int of at most 255
		}
	}
	return 0
}
