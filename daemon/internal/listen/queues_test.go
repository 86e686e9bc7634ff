package listen

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A wire joins a client and a group by TUN devices, so that the test selects the receive queue of each packet. A veth
// does not record its queues.
type wire struct {
	t       *testing.T
	client  *l4test.Namespace
	group   *Group
	ifindex int
	queue   atomic.Int32
}

func newWire(t *testing.T, slots int) *wire {
	testenv.Need(t, testenv.Network|testenv.BPF)
	if _, err := os.Stat("/dev/net/tun"); err != nil {
		t.Skip("needs /dev/net/tun")
	}
	network := l4test.New(fmt.Sprint("queues", os.Getpid()))
	t.Cleanup(func() { network.Close() })
	client, err1 := network.Namespace("client")
	server, err2 := network.Namespace("server")
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	w := &wire{t: t, client: client}
	near, far := w.device(client, "10.0.0.1/24", 1), w.device(server, "10.0.0.2/24", 4)
	w.ifindex = far.Index
	go relay(near.Fds[0], func() *os.File { return far.Fds[w.queue.Load()] })
	for _, from := range far.Fds {
		go relay(from, func() *os.File { return near.Fds[0] })
	}
	err := server.Do(func() (err error) {
		w.group, err = Open(netip.MustParseAddrPort("10.0.0.2:80"), slots, nil)
		if err != nil {
			return err
		}
		t.Cleanup(w.group.Close)
		return w.group.Listen(0)
	})
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func (w *wire) device(in *l4test.Namespace, address string, queues int) *netlink.Tuntap {
	tun := &netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Name: "tun0"}, Mode: netlink.TUNTAP_MODE_TUN, Queues: queues,
		Flags: netlink.TUNTAP_MULTI_QUEUE_DEFAULTS, NonPersist: true}
	err := in.Do(func() error {
		addr, err := netlink.ParseAddr(address)
		return errors.Join(err, netlink.LinkAdd(tun), netlink.AddrAdd(tun, addr), netlink.LinkSetUp(tun))
	})
	if err != nil {
		w.t.Fatal(err)
	}
	for _, f := range tun.Fds {
		w.t.Cleanup(func() { f.Close() })
	}
	return tun
}

// relay copies packets until from is closed.
func relay(from *os.File, to func() *os.File) {
	for packet := make([]byte, 2048); ; {
		n, err := from.Read(packet)
		if err != nil {
			return
		}
		_, _ = to().Write(packet[:n])
	}
}

// connect opens a connection through a queue, and returns its slot.
func (w *wire) connect(queue int) (slot int) {
	w.queue.Store(int32(queue))
	var c net.Conn
	if err := w.client.Do(func() (err error) { c, err = net.DialTimeout("tcp", "10.0.0.2:80", time.Minute); return err }); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { c.Close() }) // a closed one would free its port
	accepts := func(fd int) bool {
		accepted, _, err := unix.Accept4(fd, unix.SOCK_CLOEXEC)
		return err == nil && unix.Close(accepted) == nil
	}
	if !poll.Until(time.Minute, time.Millisecond, func() bool { slot = slices.IndexFunc(w.group.FDs, accepts); return slot >= 0 }) {
		w.t.Fatal("no slot has the connection")
	}
	return slot
}

func TestTheReceiveQueueSelectsTheSlot(t *testing.T) {
	all := func(n int) []bool { return slices.Repeat([]bool{true}, n) }
	for _, c := range []struct {
		name    string
		live    []bool
		ifindex int // added to that of the wire
		order   []int
		want    [4]string // the slots of each queue
	}{
		{"a slot per queue", all(4), 0, []int{3, 1, 0, 2}, [4]string{"2", "1", "3", "0"}},
		{"more slots", all(8), 0, []int{0, 1, 2, 3}, [4]string{"01", "23", "45", "67"}},
		{"fewer slots", all(3), 0, []int{0, 1, 2, 3}, [4]string{"0", "01", "12", "2"}},
		{"unknown queues", all(2), 0, []int{0, 1}, [4]string{"0", "1", "01", "01"}},
		{"another interface", all(2), 1, []int{0, 1, 2, 3}, [4]string{"01", "01", "01", "01"}},
		{"a failed slot", []bool{true, false, true}, 0, []int{0, 1, 2, 3}, [4]string{"02", "02", "02", "02"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWire(t, len(c.live))
			in := Interface{Index: w.ifindex + c.ifindex}
			for _, n := range c.order {
				in.Queues = append(in.Queues, Queue{Number: n})
			}
			if err := w.group.Steer(c.live, []Interface{{Index: 99, Queues: in.Queues}, in}); err != nil {
				t.Fatal(err)
			}
			var got [4]string
			for n := 0; n < 40 || got != c.want && n < 600; n++ {
				queue := n % len(got)
				got[queue] = string(slices.Compact(slices.Sorted(slices.Values([]byte(got[queue] + fmt.Sprint(w.connect(queue)))))))
			}
			if got != c.want {
				t.Errorf("the queues reach the slots %q, want %q", got, c.want)
			}
		})
	}
}
