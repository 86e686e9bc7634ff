package l4

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// PinnedFlows lists the connections and NAT flows that this node serves although another node owns their row. The
// owners are those of the last Apply. PinnedFlows asks the kernel for the sockets, and computes their rows with
// rowHash.
func (d *Datapath) PinnedFlows() (pinnedFlows []steering.PinnedFlow, err error) {
	if d.diag == nil {
		return nil, errors.New("the kernel cannot list its sockets")
	}
	d.mu.Lock()
	c := newClaims(d.steering, d.planner.ownersOf)
	d.mu.Unlock()
	if len(c.epochs) == 0 {
		return nil, nil
	}
	err = errors.Join(
		d.diag.each(func(t steering.Tuple) { pinnedFlows = c.appendSocket(pinnedFlows, t) }),
		d.flows.each(func(t steering.Tuple, _ *bpf.NATEntry) { pinnedFlows = c.appendFlow(pinnedFlows, t, netip.AddrPort{}) }))
	return pinnedFlows, err
}

// EndNATFlows removes the flows of all NAT services, and returns how many it removed. Client and backend each get an
// RST in reply to their next segment.
func (d *Datapath) EndNATFlows() (ended int, err error) {
	var flows []steering.Tuple
	err = d.flows.each(func(t steering.Tuple, _ *bpf.NATEntry) { flows = append(flows, t) })
	for _, t := range flows {
		if failed := d.flows.destroy(t); failed == nil {
			ended++
		} else if err == nil && !errors.Is(failed, unix.ENOENT) {
			err = fmt.Errorf("end the flow %s: %w", t, failed)
		}
	}
	d.destroyed.Add(uint64(ended))
	return ended, err
}

// claims lists the rows that each epoch gave to this node.
type claims struct {
	steering steering.Steering
	epochs   []claim
	// vips holds the TCP VIPs. The value is true if new connections go to the owner of their row, and false if the VIP
	// is local only.
	vips map[netip.AddrPort]bool
}

type claim struct {
	digest uint64
	owners []int16
	self   int16 // this node's index among the members, or -1
}

func newClaims(s steering.Steering, owners func(steering.Epoch) []int16) *claims {
	c := &claims{steering: s, vips: map[netip.AddrPort]bool{}}
	for _, e := range s.Epochs {
		self := slices.IndexFunc(e.Members, func(m steering.Member) bool { return m.Name == s.Self })
		c.epochs = append(c.epochs, claim{e.Digest(), owners(e), int16(self)})
	}
	for _, v := range s.VIPs {
		if v.Protocol == terms.TCP {
			c.vips[netip.AddrPortFrom(v.Addr, v.Port)] = !slices.Contains(s.LocalOnly, v)
		}
	}
	return c
}

// appendSocket appends a socket's connection if that connection is a pinned flow at a VIP.
func (c *claims) appendSocket(to []steering.PinnedFlow, t steering.Tuple) []steering.PinnedFlow {
	byRows, served := c.vips[t.Dst]
	if !served {
		byRows, served = c.vips[netip.AddrPortFrom(t.Dst.Addr(), 0)]
	}
	switch {
	case !served:
		return to
	case byRows:
		return c.appendFlow(to, t, t.Src)
	}
	return c.appendFlow(to, t, netip.AddrPort{})
}

// appendFlow appends a flow unless the current epoch gives the flow's row to this node.
func (c *claims) appendFlow(to []steering.PinnedFlow, t steering.Tuple, client netip.AddrPort) []steering.PinnedFlow {
	s := steering.PinnedFlow{Key: flowKey(c.steering, t)}
	row := rowOf(s.Key)
	i := slices.IndexFunc(c.epochs, func(e claim) bool { return e.self >= 0 && e.owners[row] == e.self })
	if i == 0 {
		return to
	}
	if i > 0 {
		s.Epoch = c.epochs[i].digest
	}
	if c.epochs[0].owners[row] >= 0 {
		s.Client = client
	}
	return append(to, s)
}

// diag lists TCP sockets (sock_diag(7)) in the network namespace in which the diag was opened. A listing costs about
// 7 µs per connection. Counting at accept and close would be cheaper, but would miss half-open connections and the
// accept queue, and a worker that crashes would leave the count wrong.
type diag struct {
	mu     sync.Mutex // one request at a time
	fd     int
	buffer [32 << 10]byte // the kernel sends at most this much at once
}

func newDiag() (*diag, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_INET_DIAG)
	if err != nil {
		return nil, fmt.Errorf("open the list of sockets: %w", err)
	}
	timeout := unix.Timeval{Sec: 2}
	return &diag{fd: fd}, unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout)
}

func (s *diag) close() error {
	if s == nil {
		return nil
	}
	return unix.Close(s.fd)
}

const (
	sockDiagByFamily = 20

	// Bit mask of the TCP states to list: all except LISTEN, CLOSE and TIME_WAIT.
	connected = 1<<1 | 1<<3 | 1<<4 | 1<<5 | 1<<8 | 1<<9 | 1<<11 | 1<<12
)

// diagID is struct inet_diag_sockid of linux/inet_diag.h; ports and addresses are in
// network order.
type diagID struct {
	Sport, Dport [2]byte
	Src, Dst     [16]byte
	If           uint32
	Cookie       [2]uint32
}

type diagRequest struct {
	Header                   unix.NlMsghdr
	Family, Protocol, Ext, _ uint8
	States                   uint32
	ID                       diagID
}

type diagMessage struct {
	Family, State, Timer, Retrans uint8
	ID                            diagID
	Expires, Rqueue, Wqueue       uint32
	UID, Inode                    uint32
}

func (s *diag) request(r diagRequest) error {
	r.Header.Len = uint32(unsafe.Sizeof(r))
	b := unsafe.Slice((*byte)(unsafe.Pointer(&r)), unsafe.Sizeof(r))
	return unix.Sendto(s.fd, b, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
}

// each calls f with every connection. Src is the remote end.
func (s *diag) each(f func(steering.Tuple)) error {
	return s.dump(terms.TCP, connected, func(m *diagMessage) { f(m.ID.tuple(m.Family)) })
}

// dump calls f with every socket of a protocol whose state is in a bit mask.
func (s *diag) dump(protocol terms.Protocol, states uint32, f func(*diagMessage)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		r := diagRequest{Family: family, Protocol: uint8(protocol), States: states}
		r.Header = unix.NlMsghdr{Type: sockDiagByFamily, Flags: unix.NLM_F_REQUEST | unix.NLM_F_DUMP}
		if err := s.request(r); err != nil {
			return err
		}
		if err := s.replies(f); err != nil {
			return fmt.Errorf("list the sockets: %w", err)
		}
	}
	return nil
}

// replies calls f with each message of a reply, until the reply ends.
func (s *diag) replies(f func(*diagMessage)) error {
	b := s.buffer[:]
	for {
		n, _, err := unix.Recvfrom(s.fd, b, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return err
		}
		for m := b[:n]; len(m) >= unix.SizeofNlMsghdr; {
			h := (*unix.NlMsghdr)(unsafe.Pointer(&m[0]))
			if int(h.Len) < unix.SizeofNlMsghdr || int(h.Len) > len(m) {
				return unix.EBADMSG
			}
			body := m[unix.SizeofNlMsghdr:h.Len]
			switch {
			case (h.Type == unix.NLMSG_DONE || h.Type == unix.NLMSG_ERROR) && len(body) >= 4:
				if errno := -int32(binary.NativeEndian.Uint32(body)); errno != 0 {
					return unix.Errno(errno)
				}
				return nil
			case len(body) >= int(unsafe.Sizeof(diagMessage{})):
				f((*diagMessage)(unsafe.Pointer(&body[0])))
			}
			m = m[min(len(m), (int(h.Len)+3)&^3):]
		}
	}
}

func (i *diagID) tuple(family uint8) steering.Tuple {
	address := func(a [16]byte) netip.Addr {
		if family == unix.AF_INET {
			return netip.AddrFrom4([4]byte(a[:4]))
		}
		return netip.AddrFrom16(a).Unmap()
	}
	return steering.Tuple{
		Protocol: terms.TCP,
		Src:      netip.AddrPortFrom(address(i.Dst), binary.BigEndian.Uint16(i.Dport[:])),
		Dst:      netip.AddrPortFrom(address(i.Src), binary.BigEndian.Uint16(i.Sport[:])),
	}
}
