package reuseport

import (
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/quicid"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

const node = 0x123456

var key = quicid.NewKey([]byte("a secret of the tests"))

func open(t *testing.T, descriptors ...int) *Group {
	t.Helper()
	testenv.Need(t, testenv.BPF)
	g, err := Open(descriptors)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { g.Close() })
	if err := g.SetKey(key, node); err != nil {
		t.Fatal(err)
	}
	return g
}

// listen binds another socket to an address, and adds it to the group.
func listen(t *testing.T, g *Group, address string) (*net.UDPConn, uint16) {
	t.Helper()
	reuse := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		if e := raw.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
		}); e != nil {
			return e
		}
		return err
	}}
	c, err := reuse.ListenPacket(t.Context(), "udp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	u := c.(*net.UDPConn)
	raw, err := u.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var number uint16
	if e := raw.Control(func(fd uintptr) { number, err = g.Add(int(fd)) }); e != nil || err != nil {
		t.Fatal(e, err)
	}
	return u, number
}

func short(id [quicid.Len]byte) []byte {
	return append(append([]byte{0x40}, id[:]...), make([]byte, 20)...)
}

func long(id []byte) []byte {
	head := append([]byte{0xc0, 0, 0, 0, 1, byte(len(id))}, id...)
	return append(head, make([]byte, 20)...)
}

// The hash of the Go package made these IDs, and the kernel's program reads them.
func TestAPacketReachesTheSocketThatItsIDNames(t *testing.T) {
	testenv.Need(t, testenv.IPv6)
	t.Parallel()
	for _, c := range []struct{ bind, client string }{
		{"127.0.0.1:0", "127.0.0.1"}, {"[::1]:0", "::1"}, {"[::]:0", "127.0.0.1"}, {"[::]:0", "::1"},
	} {
		g := open(t)
		first, _ := listen(t, g, c.bind)
		sockets := []*net.UDPConn{first}
		for range 30 {
			u, number := listen(t, g, first.LocalAddr().String())
			if int(number) != len(sockets) {
				t.Fatalf("socket %d got the number %d", len(sockets), number)
			}
			sockets = append(sockets, u)
		}
		if err := g.SetLive([]uint16{0}); err != nil {
			t.Fatal(err)
		}
		client := dial(t, c.client, first)
		for i := range 3 * len(sockets) {
			number := i % len(sockets)
			id := key.New(quicid.Target{Node: node, Socket: uint16(number)})
			for _, packet := range [][]byte{short(id), long(id[:])} {
				sendTo(t, client, packet, sockets[number])
			}
		}
	}
}

func dial(t *testing.T, host string, to *net.UDPConn) *net.UDPConn {
	t.Helper()
	u, err := net.DialUDP("udp", nil, &net.UDPAddr{IP: net.ParseIP(host), Port: to.LocalAddr().(*net.UDPAddr).Port})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { u.Close() })
	return u
}

// sendTo fails if the packet does not arrive at the socket.
func sendTo(t *testing.T, client *net.UDPConn, packet []byte, want *net.UDPConn) {
	t.Helper()
	if _, err := client.Write(packet); err != nil {
		t.Fatal(err)
	}
	_ = want.SetReadDeadline(time.Now().Add(30 * time.Second))
	if n, err := want.Read(make([]byte, 100)); err != nil || n != len(packet) {
		t.Fatalf("the packet % x: got %d bytes, %v", packet, n, err)
	}
}

func TestOtherPacketsReachLiveSockets(t *testing.T) {
	t.Parallel()
	g := open(t)
	draining, old := listen(t, g, "127.0.0.1:0")
	closed, gone := listen(t, g, draining.LocalAddr().String())
	live, number := listen(t, g, draining.LocalAddr().String())
	if err := g.SetLive([]uint16{gone, number}); err != nil {
		t.Fatal(err)
	}
	closed.Close()
	client := dial(t, "127.0.0.1", draining)
	other := quicid.NewKey([]byte("another secret"))
	for name, packet := range map[string][]byte{
		"the client's own ID":            long(make([]byte, 8)),
		"a random ID with 12 bytes":      long(make([]byte, 12)),
		"the ID of another node":         short(key.New(quicid.Target{Node: node + 1, Socket: old})),
		"the ID of a closed socket":      short(key.New(quicid.Target{Node: node, Socket: gone})),
		"the ID of another key":          short(other.New(quicid.Target{Node: node, Socket: old})),
		"a packet that is shorter":       {0x40, 1, 2},
		"a socket beyond the last one":   short(key.New(quicid.Target{Node: node, Socket: 65535})),
		"an unused socket of this group": short(key.New(quicid.Target{Node: node, Socket: 99})),
	} {
		t.Log(name)
		sendTo(t, client, packet, live)
	}
	sendTo(t, client, short(key.New(quicid.Target{Node: node, Socket: old})), draining)
}

func TestTheNextProcessContinuesAGroup(t *testing.T) {
	t.Parallel()
	g := open(t)
	old, number := listen(t, g, "127.0.0.1:0")
	if err := g.SetLive([]uint16{number}); err != nil {
		t.Fatal(err)
	}
	var kept []int
	for _, fd := range g.Descriptors() {
		dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 3)
		if err != nil {
			t.Fatal(err)
		}
		kept = append(kept, dup)
	}
	g.Close()

	next := open(t, kept...)
	if live := next.Live(); len(live) != 1 || live[0] != number {
		t.Errorf("live sockets: %v", live)
	}
	fresh, second := listen(t, next, old.LocalAddr().String())
	if second == number {
		t.Errorf("both sockets have the number %d", number)
	}
	if err := next.SetLive([]uint16{second}); err != nil {
		t.Fatal(err)
	}
	client := dial(t, "127.0.0.1", old)
	sendTo(t, client, short(key.New(quicid.Target{Node: node, Socket: number})), old)
	sendTo(t, client, long(make([]byte, 8)), fresh)
}

func TestOpenRejectsForeignDescriptors(t *testing.T) {
	t.Parallel()
	testenv.Need(t, testenv.BPF)
	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	for _, n := range []int{1, 2, 3} {
		var fds []int
		for range n {
			fd, err := unix.Dup(int(null.Fd()))
			if err != nil {
				t.Fatal(err)
			}
			fds = append(fds, fd)
		}
		if g, err := Open(fds); err == nil {
			g.Close()
			t.Errorf("opened a group from %d descriptors of %s", n, os.DevNull)
		}
	}
}
