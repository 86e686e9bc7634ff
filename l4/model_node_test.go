package l4

import (
	"errors"
	"net"
	"net/netip"
	"reflect"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/gopacket/gopacket/layers"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/retention"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// A modelNode is a node of the model: programs, maps, and a network namespace with the
// sockets that the programs look up.
type modelNode struct {
	*rig
	member steering.Member
	do     chan func()

	alive   bool
	side    int              // which side of a partition the node is on
	known   []steering.Epoch // newest first
	sockets map[*modelFlow]int

	now      *time.Time
	ledger   *retention.Ledger
	records  map[recordID][]byte
	gone     []string
	unwanted []uint64          // digests of forgotten epochs
	applied  steering.Steering // the maps follow before the next packet
}

// A modelFlow is a connection. ECMP brings its segments to one node, and its socket is on
// another.
type modelFlow struct {
	port    int
	ingress *modelNode
	owner   *modelNode
	parts   bool // its segments arrive in fragments, at a VIP that accepts them

	published bool // the last examination of its owner found it outside its rows
}

func (f *modelFlow) client() netip.Addr {
	if f.parts { // all flows of a client share a row there
		return netip.AddrFrom4([4]byte{198, 51, 100, byte(f.port)})
	}
	return netip.MustParseAddr(client4)
}

func (f *modelFlow) vip() netip.Addr {
	if f.parts {
		return any4.Addr
	}
	return vip4.Addr
}

func (f *modelFlow) frame(flags string) []byte {
	return frame(eth(v4), ip4(f.client().String(), f.vip().String(), layers.IPProtocolTCP), tcp(f.port, 80, flags), data(10))
}

// frames returns a segment as one frame, or as its fragments in order.
func (f *modelFlow) frames() [][]byte {
	if f.parts {
		return split(f.frame("A"), 24, uint32(f.port))
	}
	return [][]byte{f.frame("A")}
}

func (f *modelFlow) row() int {
	if f.parts {
		return rowOf(flowHash(seed, tuple(terms.TCP, f.client().String(), 0, f.vip().String(), 0)))
	}
	return rowOf(flowHash(seed, tuple(terms.TCP, client4, uint16(f.port), "192.0.2.10", 80)))
}

// newModelNode starts a thread in a new network namespace, which ends with it.
func newModelNode(t *testing.T, member steering.Member) *modelNode {
	n := &modelNode{rig: newRig(t, member), member: member, do: make(chan func())}
	ready := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
		ready <- ownNetwork()
		for f := range n.do {
			f()
		}
	}()
	if err := <-ready; err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { close(n.do) })
	return n
}

func ownNetwork() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	vip := func(v steering.VIP) *netlink.Addr {
		return &netlink.Addr{IPNet: &net.IPNet{IP: v.Addr.AsSlice(), Mask: net.CIDRMask(32, 32)}}
	}
	return errors.Join(netlink.LinkSetUp(lo), netlink.AddrAdd(lo, vip(vip4)), netlink.AddrAdd(lo, vip(any4)),
		netlink.RouteAdd(&netlink.Route{
			LinkIndex: lo.Attrs().Index, Dst: &net.IPNet{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(0, 32)}, Scope: unix.RT_SCOPE_LINK,
		}))
}

func (n *modelNode) in(f func() error) (err error) {
	done := make(chan struct{})
	n.do <- func() { err = f(); close(done) }
	<-done
	return err
}

// accept gives the node an established socket without a handshake.
func (n *modelNode) accept(f *modelFlow) error {
	return n.in(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		n.sockets[f] = fd
		return errors.Join(
			unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
			unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_FREEBIND, 1),
			unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_REPAIR, 1),
			unix.Bind(fd, &unix.SockaddrInet4{Addr: f.vip().As4(), Port: 80}),
			unix.Connect(fd, &unix.SockaddrInet4{Addr: f.client().As4(), Port: f.port}))
	})
}

func (n *modelNode) close(f *modelFlow) {
	unix.Close(n.sockets[f])
	delete(n.sockets, f)
}

// boot starts the node without connections, epochs and records.
func (n *modelNode) boot(now *time.Time) {
	n.alive, n.known, n.sockets, n.unwanted = true, nil, map[*modelFlow]int{}, nil
	n.now, n.ledger, n.records = now, retention.New(n.member.Name), map[recordID][]byte{}
}

// learn gives the node epochs that it lacks, and lets it forget those that no connection needs.
func (n *modelNode) learn(epochs []steering.Epoch, gone []string) {
	n.gone = gone
	n.forget()
	for _, e := range epochs {
		i, found := slices.BinarySearchFunc(n.known, e, func(a, b steering.Epoch) int { return b.Compare(a) })
		if !found && !slices.Contains(n.unwanted, e.Digest()) {
			n.known = slices.Insert(slices.Clone(n.known), i, e)
		}
	}
	n.forget()
}

func (n *modelNode) forget() {
	n.ledger.Note(n.known, *n.now)
	n.ledger.Receive(n)
	n.unwanted = n.ledger.Forget(func(m steering.Member) bool { return slices.Contains(n.gone, m.Name) }, *n.now)
	n.known = slices.DeleteFunc(slices.Clone(n.known), func(e steering.Epoch) bool { return slices.Contains(n.unwanted, e.Digest()) })
}

func (n *modelNode) steering() steering.Steering {
	s := withQUIC(steeringOf(n.member))
	s.Fragments = []netip.Addr{any4.Addr}
	s.Epochs, s.Gone = n.known, n.gone
	s.Published, s.AwaitsFlows = n.ledger.Flows(), n.ledger.Awaits(*n.now)
	return s
}

// reconcile writes the maps if the Steering has changed.
func (n *modelNode) reconcile() {
	if s := n.steering(); !reflect.DeepEqual(s, n.applied) {
		for _, e := range s.Epochs {
			n.planner.owners[e.Digest()] = cachedOwners(e)
		}
		n.apply(s)
		n.applied = s
	}
}

// receive runs a frame through the node's program.
func (n *modelNode) receive(f []byte) (verdict uint32, reason lb.Reason, out []byte) {
	n.reconcile()
	// A view mismatch ends after 2 s. The speed of the model must have no effect.
	if err := n.ViewMismatch.Put(uint32(0), bpf.ViewMismatch{}); err != nil {
		n.t.Fatal(err)
	}
	_ = n.in(func() error { verdict, reason, out = n.run(f); return nil })
	return verdict, reason, out
}
