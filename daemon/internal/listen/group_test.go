package listen

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func loopback(t *testing.T, slots int) *Group {
	t.Helper()
	g, err := Open(netip.MustParseAddrPort("127.0.0.1:0"), slots, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.Close)
	if err := g.Listen(0); err != nil {
		t.Fatal(err)
	}
	return g
}

// land opens connections, and counts those in each slot's queue.
func land(t *testing.T, g *Group, n int) []int {
	t.Helper()
	for range n {
		c, err := net.Dial("tcp", g.Actual.String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
	}
	var counts []int
	for _, fd := range g.FDs {
		counts = append(counts, Waiting(fd))
		for {
			c, _, err := unix.Accept4(fd, unix.SOCK_CLOEXEC)
			if err != nil {
				break
			}
			t.Cleanup(func() { unix.Close(c) })
		}
	}
	return counts
}

func TestConnectionsAreSteeredToLiveSlots(t *testing.T) {
	g := loopback(t, 4)
	for _, c := range []struct {
		name string
		live []bool
		none []int // slots without new connections
	}{
		{"all: the kernel's hash", []bool{true, true, true, true}, nil},
		{"two of four", []bool{true, false, true, false}, []int{1, 3}},
		{"only the last", []bool{false, false, false, true}, []int{0, 1, 2}},
		{"none: the kernel's hash decides", []bool{false, false, false, false}, nil},
		{"all again", []bool{true, true, true, true}, nil},
	} {
		if err := g.Steer(c.live, nil); err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		for slot, n := range land(t, g, 120) {
			if (n == 0) != slices.Contains(c.none, slot) {
				t.Errorf("%s: slot %d got %d of 120", c.name, slot, n)
			}
		}
	}
}

// duplicate keeps the sockets open, as a worker does.
func duplicate(t *testing.T, fds []int) {
	t.Helper()
	for _, fd := range fds {
		dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { unix.Close(dup) })
	}
}

func TestARemovedSlotGetsNoConnectionsWhileAWorkerHasItsSocket(t *testing.T) {
	g := loopback(t, 4)
	duplicate(t, g.FDs)
	g.Shrink(2)
	if got := land(t, g, 40); got[0]+got[1] != 40 {
		t.Errorf("the remaining slots got %v of 40 connections", got)
	}
	if err := errors.Join(g.Grow(4), g.Listen(2), g.Steer([]bool{false, false, true, false}, nil)); err != nil {
		t.Fatal(err)
	}
	if got := land(t, g, 5); got[2] != 5 {
		t.Errorf("the connections for a new slot 2 reach %v", got)
	}
}

func TestAReleasedGroupListensWhileAWorkerHasItsSockets(t *testing.T) {
	g := loopback(t, 2)
	duplicate(t, g.FDs)
	g.Release()
	land(t, g, 1)
}

func TestListeningSocketsHaveTheNecessaryOptions(t *testing.T) {
	g := loopback(t, 2)
	for slot, fd := range g.FDs {
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		if err != nil || flags&unix.O_NONBLOCK == 0 {
			t.Errorf("slot %d blocks (%v)", slot, err)
		}
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err != nil || flags&unix.FD_CLOEXEC == 0 {
			t.Errorf("slot %d is inherited (%v)", slot, err)
		}
		if protocol, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL); err != nil || protocol != unix.IPPROTO_TCP {
			t.Errorf("slot %d speaks protocol %d (%v)", slot, protocol, err)
		}
	}
}

func TestTheUnspecifiedAddressIncludesIPv4AndIPv6(t *testing.T) {
	testenv.Need(t, testenv.IPv6)
	g, err := Open(netip.MustParseAddrPort("[::]:0"), 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	if err := g.Listen(0); err != nil {
		t.Fatal(err)
	}
	for _, host := range []string{"127.0.0.1", "::1"} {
		c, err := net.Dial("tcp", netip.AddrPortFrom(netip.MustParseAddr(host), g.Actual.Port()).String())
		if err != nil {
			t.Errorf("%s: %v", host, err)
			continue
		}
		c.Close()
	}
}

func TestAnAddressOfNoInterfaceCanBeBound(t *testing.T) {
	for _, vip := range []string{"192.0.2.10:0", "[2001:db8::10]:0"} {
		g, err := Open(netip.MustParseAddrPort(vip), 2, nil)
		if err != nil {
			t.Errorf("%s: %v", vip, err)
			continue
		}
		g.Close()
	}
}

func TestTheErrorOfAPrivilegedPortHasTheFix(t *testing.T) {
	err := ExplainBind(Endpoint{Bind: netip.MustParseAddrPort("0.0.0.0:80")}, unix.EACCES)
	for _, want := range []string{"bind 0.0.0.0:80", "root", "cap_net_bind_service"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q does not contain %q", err, want)
		}
	}
	if err := ExplainBind(Endpoint{Bind: netip.MustParseAddrPort("0.0.0.0:80")}, unix.ENOBUFS); !errors.Is(err, unix.ENOBUFS) {
		t.Errorf("%v hides its cause", err)
	}
}

func TestTheErrorOfAPortInUseNamesTheProcess(t *testing.T) {
	err := ExplainBind(Endpoint{Bind: loopback(t, 1).Actual}, unix.EADDRINUSE)
	if want := fmt.Sprintf("(pid %d)", os.Getpid()); !strings.Contains(err.Error(), want) {
		t.Errorf("%q does not contain %q", err, want)
	}
}

func TestOverlap(t *testing.T) {
	for _, c := range []struct {
		a, b string
		want bool
	}{
		{"127.0.0.1", "127.0.0.1", true},
		{"127.0.0.1", "127.0.0.2", false},
		{"0.0.0.0", "127.0.0.1", true},
		{"::", "127.0.0.1", true},
		{"0.0.0.0", "::", true},
		{"0.0.0.0", "::1", false},
		{"::ffff:127.0.0.1", "127.0.0.1", true},
	} {
		a, b := netip.MustParseAddr(c.a), netip.MustParseAddr(c.b)
		if Overlap(a, b) != c.want || Overlap(b, a) != c.want {
			t.Errorf("overlap of %s and %s is %v", a, b, !c.want)
		}
	}
}

func TestARepairedGroupKeepsItsPortAndTheOrderOfItsSlots(t *testing.T) {
	g := loopback(t, 4)
	if stopped, err := g.Repair(4); stopped || err != nil {
		t.Fatalf("an intact group: %v, %v", stopped, err)
	}
	for _, slots := range [][]int{{1}, {0}, {3}, {0, 1, 2, 3}} {
		for _, slot := range slots {
			fd := g.FDs[slot]
			if err := errors.Join(unix.Shutdown(fd, unix.SHUT_RD),
				unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 0)); err != nil {
				t.Fatal(err)
			}
		}
		if stopped, err := g.Repair(4); !stopped || err != nil {
			t.Fatalf("slots %v: %v, %v", slots, stopped, err)
		}
		for _, slot := range []int{3, 0, 1, 2, 3} { // the first is the last of the previous round
			live := make([]bool, 4)
			live[slot] = true
			if err := g.Steer(live, nil); err != nil {
				t.Fatal(err)
			}
			if got := land(t, g, 5); got[slot] != 5 {
				t.Errorf("after the repair of slots %v, the connections for slot %d reach %v", slots, slot, got)
			}
		}
	}
}

// A connection inherits the options that its listening socket has during the handshake, which may precede the first worker.
func TestConnectionsThatWaitForAWorkerHaveTheOptionsOfAllClients(t *testing.T) {
	g := loopback(t, 1)
	c, err := net.Dial("tcp", g.Actual.String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := unix.SetNonblock(g.FDs[0], false); err != nil {
		t.Fatal(err)
	}
	fd, _, err := unix.Accept4(g.FDs[0], unix.SOCK_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	for name, o := range map[string]struct{ level, option, most int }{
		"TCP_NODELAY":       {unix.IPPROTO_TCP, unix.TCP_NODELAY, 1},
		"SO_KEEPALIVE":      {unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1},
		"TCP_KEEPIDLE":      {unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 120},
		"TCP_NOTSENT_LOWAT": {unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, 128 << 10},
	} {
		if got, err := unix.GetsockoptInt(fd, o.level, o.option); err != nil || got <= 0 || got > o.most {
			t.Errorf("%s is %d, with the error %v; want 1 to %d", name, got, err, o.most)
		}
	}
}
