package proxy

import (
	"crypto/tls"
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

// fillLimiter occupies every slot of the limiter and fills its queue, as one client.
func fillLimiter(l *lab, c fairshare.Client) (waiting chan error) {
	g := l.proxy.engine.Handshakes
	for range 2 * runtime.NumCPU() {
		g.Acquire(l.t.Context(), c)
	}
	waiting = make(chan error, tlsconn.MaxWaitingHandshakes)
	for range tlsconn.MaxWaitingHandshakes {
		go func() { waiting <- g.Acquire(l.t.Context(), c) }()
	}
	l.await(func() bool { _, n := g.Load(); return n == tlsconn.MaxWaitingHandshakes })
	return waiting
}

func usedSlots(l *lab) int {
	used, _ := l.proxy.engine.Handshakes.Load()
	return used
}

func TestTheHandshakesOfOneClientDoNotLockOthersOut(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", startOrigin(t, respondWith(ok)).addr))
	waiting := fillLimiter(l, fairshare.Client{})
	go func() {
		<-waiting // preempted
		for range tlsconn.MaxWaitingHandshakes - 1 {
			l.proxy.engine.Handshakes.Release()
			<-waiting
		}
		l.proxy.engine.Handshakes.Release()
	}()
	p, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
	p.get("/").want(t, "200", "ok")
}

// A handshake releases its slot while it waits for its peer. If it does not get another
// one, it must not release a slot again: that one would belong to another handshake, which
// would block forever.
func TestRejectedHandshakesUseNoSlot(t *testing.T) {
	t.Parallel()
	l := startLabTLS(t, newAuthority("ca"), labOptions{}, listenerTLS("", closedPort(t)))
	c := l.dial().send("\x16")
	for waits := false; !waits; { // until the handshake has read the first bytes
		runOnLoop(l, func() {
			l.proxy.server.Threads[0].Clients.Each(func(c server.ClientConn) {
				if s, ok := c.(*server.HandshakeConn); ok && !s.Raw.HasInput() {
					s.Transport.Wire.Mu.Lock()
					defer s.Transport.Wire.Mu.Unlock()
					waits = len(s.Transport.Wire.Input) == 0
				}
			})
		})
	}
	l.await(func() bool { return usedSlots(l) == 0 })
	waiting := fillLimiter(l, fairshare.Of(c.LocalAddr().(*net.TCPAddr).AddrPort()))
	c.send("\x03\x01\x00\x05")
	for deadline := time.Now().Add(patience); handshakeFailures(l)["overload"] == 0; {
		if time.Now().After(deadline) {
			t.Fatalf("got %v", handshakeFailures(l))
		}
	}
	for range tlsconn.MaxWaitingHandshakes {
		l.proxy.engine.Handshakes.Release()
		<-waiting
	}
	if used := usedSlots(l); used != 2*runtime.NumCPU() {
		t.Errorf("%d places are taken, want %d", used, 2*runtime.NumCPU())
	}
}

func TestClosedClientsReleaseTheirHandshakeSlot(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", "127.0.0.1:9"))
	for range 50 {
		l.dial().send("\x16\x03\x01\x02\x00").Close()
	}
	l.waitForNoClients()
	if !poll.Until(patience, time.Millisecond, func() bool { return usedSlots(l) == 0 }) {
		t.Fatalf("%d handshakes hold the gate", usedSlots(l))
	}
}

func TestSilentHandshakesUseNoSlot(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	o := startOrigin(t, respondWith(ok))
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", o.addr))
	for range 200 {
		l.dial().send("\x16\x03\x01\x02\x00\x01")
	}
	p, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
	p.get("/").want(t, "200", "ok")
}
