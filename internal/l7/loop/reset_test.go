package loop

import (
	"errors"
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"
)

// acceptedPair returns an accepted connection of l and its client's end.
func acceptedPair(t *testing.T, l *Loop) (*recorder, *net.TCPConn) {
	t.Helper()
	fds := make(chan int, 1)
	c, err := net.Dial("tcp", listenOn(t, l, func(fd int) { fds <- fd }))
	if err != nil {
		t.Fatal(err)
	}
	r := &recorder{events: make(chan string, 10)}
	fd := receive(t, fds)
	runOn(t, l, func() {
		if err := r.conn.Init(l, fd, r); err != nil {
			t.Error(err)
		}
	})
	return r, c.(*net.TCPConn)
}

// reset closes a connection with a RST.
func reset(c *net.TCPConn) {
	c.SetLinger(0)
	c.Close()
}

func TestPausedConnectionsReportResets(t *testing.T) {
	for _, paused := range []bool{false, true} {
		l := startLoop(t)
		r, c := acceptedPair(t, l)
		runOn(t, l, func() {
			if paused {
				r.conn.Pause()
			}
		})
		reset(c)
		r.want(t, "reset")
		runOn(t, l, r.conn.Close)
	}
}

// The kernel reports a reset once. If a write receives that error, the next read returns 0
// bytes, like after a FIN.
func TestResetsThatAWriteDetectsAreErrors(t *testing.T) {
	for name, write := range map[string]int{"that is small": 1, "that blocks": 32 << 20} {
		t.Run("a write "+name, func(t *testing.T) {
			l := startLoop(t)
			r, c := acceptedPair(t, l)
			runOn(t, l, func() {
				if write > 1 {
					r.conn.Write(make([]byte, write))
				}
			})
			runOn(t, l, func() {
				reset(c)
				r.conn.Write([]byte("x"))
			})
			r.want(t, "reset")
			runOn(t, l, r.conn.Close)
		})
	}
}

// A backend may send a whole response before it resets the connection.
func TestDataBeforeAResetIsRead(t *testing.T) {
	l := startLoop(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	r := &recorder{events: make(chan string, 10)}
	runOn(t, l, func() {
		if err := r.conn.Dial(l, Remote{Addr: netip.MustParseAddrPort(ln.Addr().String())}, r); err != nil {
			t.Error(err)
		}
	})
	r.want(t, "connected")
	runOn(t, l, r.conn.Pause)
	c, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	c.Write([]byte("hello"))
	reset(c.(*net.TCPConn))
	for seen := false; !seen; {
		runOn(t, l, func() { seen = !r.conn.Movable() })
	}
	runOn(t, l, r.conn.Resume)
	r.want(t, "hello")
	r.want(t, "reset")
	runOn(t, l, r.conn.Close)
}

// After a FIN the kernel would keep the unsent data for minutes.
func TestAWriteThatTimesOutResetsTheConnection(t *testing.T) {
	for _, timeout := range []error{ErrStalled, ErrSlow, ErrMemoryPressure} {
		l := startLoop(t)
		r, c := acceptedPair(t, l)
		defer c.Close()
		runOn(t, l, func() { r.conn.failWrite(timeout); r.conn.Close() })
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("%v: the peer reads %v, want a reset", timeout, err)
		}
	}
}
