package l7

import (
	"crypto/tls"
	"runtime"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/poll"
)

// fillLimiter occupies every slot of the limiter and fills its queue.
func fillLimiter(t *testing.T, g *handshakeLimiter) (waiting chan error) {
	t.Helper()
	if err := g.acquire(); err != nil {
		t.Fatal(err)
	}
	for range cap(g.slots) - 1 {
		g.acquire()
	}
	waiting = make(chan error, maxWaitingHandshakes)
	for range maxWaitingHandshakes {
		go func() { waiting <- g.acquire() }()
	}
	for g.waiting.Load() < maxWaitingHandshakes {
		runtime.Gosched()
	}
	return waiting
}

func TestHandshakeLimiterRejectsWhenTooManyWait(t *testing.T) {
	var g handshakeLimiter
	waiting := fillLimiter(t, &g)
	if err := g.acquire(); err != errTooManyHandshakes {
		t.Errorf("got %v", err)
	}
	for range maxWaitingHandshakes {
		g.release()
		if err := <-waiting; err != nil {
			t.Error(err)
		}
	}
}

// A handshake releases its slot while it waits for its peer. If it does not get another
// one, it must not release a slot again: that one would belong to another handshake, which
// would block forever.
func TestRejectedHandshakesUseNoSlot(t *testing.T) {
	l := startLabTLS(t, newAuthority("ca"), labOptions{}, listenerTLS("", closedPort(t)))
	c := l.dial().send("\x16")
	for waits := false; !waits; { // until the handshake has read the first bytes
		runOnLoop(l, func() {
			l.proxy.threads[0].clients.each(func(c clientConn) {
				if s, ok := c.(*handshakeConn); ok && !s.raw.HasInput() {
					s.transport.wire.mu.Lock()
					defer s.transport.wire.mu.Unlock()
					waits = len(s.transport.wire.input) == 0
				}
			})
		})
	}
	g := &l.proxy.handshakes
	for len(g.slots) > 0 {
		runtime.Gosched()
	}
	waiting := fillLimiter(t, g)
	c.send("\x03\x01\x00\x05")
	for deadline := time.Now().Add(patience); handshakeFailures(l)["overload"] == 0; {
		if time.Now().After(deadline) {
			t.Fatalf("got %v", handshakeFailures(l))
		}
	}
	for range maxWaitingHandshakes {
		g.release()
		<-waiting
	}
	if len(g.slots) != cap(g.slots) {
		t.Errorf("%d places are taken, want %d", len(g.slots), cap(g.slots))
	}
}

func TestClosedClientsReleaseTheirHandshakeSlot(t *testing.T) {
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", "127.0.0.1:9"))
	for range 50 {
		l.dial().send("\x16\x03\x01\x02\x00").Close()
	}
	l.waitForNoClients()
	if !poll.Until(patience, time.Millisecond, func() bool { return len(l.proxy.handshakes.slots) == 0 }) {
		t.Fatalf("%d handshakes hold the gate", len(l.proxy.handshakes.slots))
	}
}

func TestSilentHandshakesUseNoSlot(t *testing.T) {
	a := newAuthority("ca")
	o := startOrigin(t, respondWith(ok))
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", o.addr))
	for range 200 {
		l.dial().send("\x16\x03\x01\x02\x00\x01")
	}
	p, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
	p.get("/").want(t, "200", "ok")
}
