package supervisor

import (
	"encoding/json"
	"errors"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/listen"
)

func TestOnlyListeningSocketsWithTheirOwnAddressAreAdopted(t *testing.T) {
	file, count := sent(t)
	first, firstAddr := loopbackSocket(t, unix.SOCK_STREAM)
	second, secondAddr := loopbackSocket(t, unix.SOCK_STREAM)
	udp, udpAddr := loopbackSocket(t, unix.SOCK_DGRAM)
	var names []control.SocketName
	var fds []int
	offer := func(fd int, bind netip.AddrPort, slot int) {
		names, fds = append(names, control.SocketName{Bind: bind, Slot: slot}), append(fds, fd)
	}
	offer(first, firstAddr, 0)
	offer(first, firstAddr, 1)  // twice
	offer(second, firstAddr, 2) // under another address
	offer(second, secondAddr, -1)
	offer(second, secondAddr, control.MaxSlots)
	offer(udp, udpAddr, 0)
	offer(int(file.Fd()), firstAddr, 3)
	c := replying(t, func(m control.Message) (any, []int) {
		var r control.HeldRequest
		json.Unmarshal(m.Body, &r)
		return names[r.From:], fds[r.From:]
	})
	got, err := fetchSockets(t.Context(), c)
	defer control.CloseAll(slices.Collect(maps.Values(got)))
	if _, ok := got[names[0]]; err != nil || !ok || len(got) != 1 {
		t.Errorf("got %v, %v; want only %v", got, err, names[0])
	}
	if n := count() - 1; n != 0 {
		t.Errorf("%d rejected descriptors stay open", n)
	}
}

func TestSocketsWithoutNamesAreRejected(t *testing.T) {
	file, count := sent(t)
	c := replying(t, func(control.Message) (any, []int) { return []control.SocketName{}, []int{int(file.Fd())} })
	if _, err := fetchSockets(t.Context(), c); !errors.Is(err, control.ErrInvalid) || count() != 1 {
		t.Errorf("got %v, and %d descriptors stay open", err, count()-1)
	}
}

// loopbackSocket returns a listening TCP socket or a bound UDP socket, and its address.
func loopbackSocket(t *testing.T, kind int) (int, netip.AddrPort) {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	if err = unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err == nil && kind == unix.SOCK_STREAM {
		err = unix.Listen(fd, 1)
	}
	addr, addrErr := listen.LocalAddr(fd)
	if err := errors.Join(err, addrErr); err != nil {
		t.Fatal(err)
	}
	return fd, addr
}

// replying returns the connection of a supervisor to a worker that responds to each request with
// the results of reply.
func replying(t *testing.T, reply func(request control.Message) (body any, fds []int)) *control.Conn {
	t.Helper()
	supervisor, worker := pair(t)
	go supervisor.RunReplies(func(control.Message) {})
	go func() {
		for m, err := worker.Receive(); err == nil; m, err = worker.Receive() {
			body, fds := reply(m)
			worker.Send(control.Message{ID: m.ID}, body, fds)
		}
	}()
	return supervisor
}

// pair returns both ends of a control connection.
func pair(t testing.TB) (a, b *control.Conn) {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	var ends [2]*control.Conn
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "pair")
		c, err := net.FileConn(f)
		f.Close()
		if err != nil {
			t.Fatal(err)
		}
		ends[i] = control.NewConn(c.(*net.UnixConn))
		t.Cleanup(ends[i].Close)
	}
	return ends[0], ends[1]
}

// sent returns a file to send, and a function that counts its open descriptors. Earlier
// tests may still close other descriptors.
func sent(t *testing.T) (*os.File, func() int) {
	t.Helper()
	f, err := os.CreateTemp(t.TempDir(), "sent")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f, func() (n int) {
		fds, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Fatal(err)
		}
		for _, fd := range fds {
			if target, _ := os.Readlink("/proc/self/fd/" + fd.Name()); target == f.Name() {
				n++
			}
		}
		return n
	}
}
