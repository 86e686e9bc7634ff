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

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/steering"
)

// The other nodes find a connection of this node by the newest epoch that assigns its row to
// this node. They need an earlier epoch as long as such a connection depends on it. The kernel
// lists the sockets, and rowHash gives their rows.

// stragglersAtOnce limits the connections that Stragglers returns for each epoch. After the
// caller has closed them, the next call returns more.
const stragglersAtOnce = 8192

// Stragglers are the connections of this node that depend on an earlier epoch.
type Stragglers struct {
	Epoch uint64 // digest of the epoch
	Flows int
	Some  []Flow // the first stragglersAtOnce of them
}

// Flow is a connection of this node. The cookie of its socket distinguishes it from later
// connections with the same addresses and ports.
type Flow struct {
	steering.Tuple
	Cookie [2]uint32
	NAT    bool // an entry of the flow table of NAT services, without a socket
}

// Stragglers lists the earlier epochs of the last Apply that connections of this node
// depend on, newest first, and the number of connections that it examined.
func (d *Datapath) Stragglers() (stragglers []Stragglers, examined int, err error) {
	if d.diag == nil {
		return nil, 0, errors.New("the kernel cannot list its sockets")
	}
	d.mu.Lock()
	c := newClaims(d.steering, d.planner.ownersOf)
	d.mu.Unlock()
	if len(c.epochs) < 2 {
		return nil, 0, nil
	}
	found := make([]Stragglers, len(c.epochs))
	examine := func(t Flow) {
		if !t.NAT && !c.serves(t.Dst) {
			return
		}
		examined++
		i := c.needed(rowOf(rowHash(c.steering, t.Tuple)))
		if i <= 0 {
			return
		}
		h := &found[i]
		h.Epoch = c.epochs[i].digest
		if h.Flows++; len(h.Some) < stragglersAtOnce {
			h.Some = append(h.Some, t)
		}
	}
	err = errors.Join(d.diag.each(examine), d.flows.each(examine))
	return slices.DeleteFunc(found, func(h Stragglers) bool { return h.Flows == 0 }), examined, err
}

// Destroy closes connections, whichever process owns them, and returns how many still
// existed. Their clients get an RST.
func (d *Datapath) Destroy(flows []Flow) (n int, err error) {
	if d.diag == nil {
		return 0, errors.New("the kernel cannot close sockets on request")
	}
	var errs []error
	for _, t := range flows {
		destroy := d.diag.destroy
		if t.NAT {
			destroy = d.flows.destroy
		}
		switch err := destroy(t); {
		case err == nil:
			n++
		case !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ESTALE):
			errs = append(errs, fmt.Errorf("destroy %s: %w", t.Tuple, err))
		}
	}
	d.destroyed.Add(uint64(n))
	return n, errors.Join(errs...)
}

// claims lists the rows that each epoch gave to this node.
type claims struct {
	steering steering.Steering
	epochs   []claim
	vips     map[netip.AddrPort]bool
}

type claim struct {
	digest uint64
	owners []int16
	self   int16 // index of this node among the members; -1: not listed
}

func newClaims(s steering.Steering, owners func(steering.Epoch) []int16) *claims {
	c := &claims{steering: s, vips: map[netip.AddrPort]bool{}}
	for _, e := range s.Epochs {
		self := slices.IndexFunc(e.Members, func(m steering.Member) bool { return m.Name == s.Self })
		c.epochs = append(c.epochs, claim{e.Digest(), owners(e), int16(self)})
	}
	for _, v := range s.VIPs {
		if v.Protocol == lb.TCP {
			c.vips[netip.AddrPortFrom(v.Addr, v.Port)] = true
		}
	}
	return c
}

func (c *claims) serves(a netip.AddrPort) bool {
	return c.vips[a] || c.vips[netip.AddrPortFrom(a.Addr(), 0)]
}

// needed returns the index of the newest epoch that gives the row to this node; -1: none
// does.
func (c *claims) needed(row int) int {
	return slices.IndexFunc(c.epochs, func(e claim) bool { return e.self >= 0 && e.owners[row] == e.self })
}

// diag lists and destroys TCP sockets (sock_diag(7)) of the network namespace that it was
// opened in.
type diag struct {
	mu sync.Mutex // one request at a time
	fd int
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
	sockDestroy      = 21

	// The states of connections: neither listening nor closed nor in TIME_WAIT.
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
	r.Protocol = unix.IPPROTO_TCP
	b := unsafe.Slice((*byte)(unsafe.Pointer(&r)), unsafe.Sizeof(r))
	return unix.Sendto(s.fd, b, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
}

// each calls f with every connection. Src is the remote end.
func (s *diag) each(f func(Flow)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		r := diagRequest{Family: family, States: connected}
		r.Header = unix.NlMsghdr{Type: sockDiagByFamily, Flags: unix.NLM_F_REQUEST | unix.NLM_F_DUMP}
		if err := s.request(r); err != nil {
			return err
		}
		if err := s.replies(func(m *diagMessage) { f(Flow{Tuple: m.ID.tuple(m.Family), Cookie: m.ID.Cookie}) }); err != nil {
			return fmt.Errorf("list the sockets: %w", err)
		}
	}
	return nil
}

// destroy closes one connection. ENOENT and ESTALE mean that it no longer exists. The
// cookie is required: without it the kernel would fall back to the listening socket, and
// destroy that.
func (s *diag) destroy(t Flow) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := diagRequest{Family: unix.AF_INET6, States: 1<<13 - 1}
	r.Header = unix.NlMsghdr{Type: sockDestroy, Flags: unix.NLM_F_REQUEST | unix.NLM_F_ACK}
	if t.Dst.Addr().Unmap().Is4() {
		r.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(r.ID.Sport[:], t.Dst.Port())
	binary.BigEndian.PutUint16(r.ID.Dport[:], t.Src.Port())
	copy(r.ID.Src[:], unmapped(t.Dst.Addr()))
	copy(r.ID.Dst[:], unmapped(t.Src.Addr()))
	r.ID.Cookie = t.Cookie
	if err := s.request(r); err != nil {
		return err
	}
	return s.replies(func(*diagMessage) {})
}

// replies calls f with each message of a reply, up to its end.
func (s *diag) replies(f func(*diagMessage)) error {
	b := make([]byte, 64<<10)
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
			case h.Type == unix.NLMSG_DONE:
				return nil
			case h.Type == unix.NLMSG_ERROR && len(body) >= 4:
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
		Protocol: lb.TCP,
		Src:      netip.AddrPortFrom(address(i.Dst), binary.BigEndian.Uint16(i.Dport[:])),
		Dst:      netip.AddrPortFrom(address(i.Src), binary.BigEndian.Uint16(i.Sport[:])),
	}
}
