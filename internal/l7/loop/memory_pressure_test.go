package loop

import (
	"net"
	"testing"
	"time"
)

func TestTCPMemoryIsReadFromTheKernel(t *testing.T) {
	const text = "sockets: used 87\nTCP: inuse 60 orphan 0 tw 9457 alloc 60 mem 1998\nUDP: inuse 0 mem 7\n"
	if n := tcpPages([]byte(text)); n != 1998 {
		t.Errorf("got %d pages", n)
	}
	if n := tcpPages([]byte("nonsense")); n != 0 {
		t.Errorf("got %d pages of nonsense", n)
	}
	if n := tcpMemoryLimit(); n <= 0 {
		t.Errorf("%d pages are little", n)
	}
}

// blockedOn returns n connections of l with blocked output, and their peers.
func blockedOn(t *testing.T, l *Loop, n int) (all []*recorder, peers []net.Conn) {
	for range n {
		r := new(recorder)
		peers = append(peers, pair(t, l, r))
		all = append(all, r)
	}
	runOn(t, l, func() {
		l.memoryPressure.readKernel = func() pressureLevel { return pressureNone } // independent of the host
		for _, r := range all {
			r.conn.Write(make([]byte, 1<<20))
		}
	})
	return all, peers
}

func TestStalledConnectionsCloseWhenKernelMemoryIsShort(t *testing.T) {
	l, advance := startFrozenLoop(t)
	const many = minBlocked + 8
	all, peers := blockedOn(t, l, many)
	readSlowly := func() {
		read(t, peers[0], 8<<10)
		advance(pressureInterval)
	}
	for range closeAfterModerate/pressureInterval + 3 {
		readSlowly()
	}
	runOn(t, l, func() {
		if n := len(l.memoryPressure.blocked); n != many {
			t.Errorf("%d of %d are left although the kernel is not short", n, many)
		}
		l.memoryPressure.readKernel = func() pressureLevel { return pressureModerate }
	})
	// Below minBlocked connections the loop closes no more.
	for checks := 0; ; checks++ {
		readSlowly()
		left := 0
		runOn(t, l, func() { left = len(l.memoryPressure.blocked) })
		if left < minBlocked {
			break
		}
		if checks == 100 {
			t.Fatalf("%d are left", left)
		}
	}
	cut := 0
	for i, r := range all {
		select {
		case got := <-r.events:
			cut++
			if got != ErrMemoryPressure.Error() {
				t.Errorf("%d ended with %q", i, got)
			}
			if i == 0 {
				t.Error("the one that reads was cut off")
			}
		default:
		}
	}
	if cut <= many-minBlocked || uint64(cut) != l.PressureClosed() {
		t.Errorf("%d were cut off, %d counted", cut, l.PressureClosed())
	}
	runOn(t, l, func() {
		for _, r := range all {
			r.conn.Close()
		}
		if len(l.memoryPressure.blocked) != 0 {
			t.Errorf("%d are in the books", len(l.memoryPressure.blocked))
		}
	})
}

func TestDialsAreDelayedWhenKernelMemoryIsShort(t *testing.T) {
	const many = 5
	l := startLoop(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	addr := ln.Addr().(*net.TCPAddr).AddrPort()
	how := make(chan error, many+1)
	conns := make([]dialer, many+1)
	all, _ := blockedOn(t, l, minBlocked)
	began := time.Now()
	runOn(t, l, func() {
		for _, c := range l.memoryPressure.blocked {
			c.stall.markedAt = l.now + patience // so that the loop does not close them
		}
		l.memoryPressure.readKernel = func() pressureLevel { return pressureHigh }
		l.memoryPressure.readAt = -kernelReadInterval
		for i := range many {
			conns[i].how = how
			if err := conns[i].conn.Dial(l, Remote{Addr: addr}, &conns[i]); err != nil {
				t.Error(err)
			}
		}
		known := &conns[many]
		known.how = how
		if err := known.conn.Dial(l, Remote{Addr: addr, Priority: true}, known); err != nil || known.conn.fd < 0 {
			t.Errorf("a priority dial waits (%v)", err)
		}
		if len(l.queuedDials) != many-1 {
			t.Errorf("%d of %d wait", len(l.queuedDials), many)
		}
	})
	for range many + 1 {
		if err := receive(t, how); err != nil {
			t.Error(err)
		}
	}
	if d := time.Since(began); d < (many-1)*dialIntervals[pressureHigh] {
		t.Errorf("%d connections began within %v", many, d)
	}
	runOn(t, l, func() {
		for i := range conns {
			conns[i].conn.Close()
		}
		for _, r := range all {
			r.conn.Close()
		}
	})
}
