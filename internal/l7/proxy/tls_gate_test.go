package proxy

import (
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// holdGate takes every slot for new clients, until release is called.
func holdGate(l *lab) (release func()) {
	gate, held := l.proxy.engine.Handshakes.Full, 0
	l.await(func() bool { return usedSlots(l) == 0 })
	for gate.TryAcquire() {
		held++
	}
	return func() {
		for range held {
			gate.Release()
		}
	}
}

func usedSlots(l *lab) (sum int) {
	g := l.proxy.engine.Handshakes
	for _, gate := range []*fairshare.Gate{g.Full, g.Resumed, g.Begun} {
		used, _ := gate.Load()
		sum += used
	}
	return sum
}

func awaitWaitingHandshakes(l *lab, want int) {
	l.await(func() bool { _, n := l.proxy.engine.Handshakes.Full.Load(); return n == want })
}

func TestTheHandshakesOfOneClientDoNotLockOthersOut(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", startOrigin(t, respondWith(ok)).addr))
	gate, release := l.proxy.engine.Handshakes.Full, holdGate(l)
	for range tlsconn.MaxWaitingHandshakes {
		go func() {
			if err := gate.Acquire(t.Context(), fairshare.Client{}); err == fairshare.ErrFull {
				release() // two slots: one for each client
			}
		}()
	}
	awaitWaitingHandshakes(l, tlsconn.MaxWaitingHandshakes)
	p, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
	p.get("/").want(t, "200", "ok")
}

func TestOnlyNewClientsWaitBehindACrowd(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		t.Run(tls.VersionName(version), func(t *testing.T) {
			t.Parallel()
			a := newAuthority("ca")
			backend := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok") }))
			defer backend.Close()
			text := strings.Replace(listenerTLS("", backend.Listener.Addr().String()), "backends:", "tls: { insecure: true }, backends:", 1)
			l := startLabTLS(t, a, labOptions{}, text)
			c := &tls.Config{
				RootCAs: a.Pool(), ServerName: "a.example", MaxVersion: version, ClientSessionCache: tls.NewLRUClientSessionCache(1),
			}

			// The crowd arrives in the middle of this handshake. The backend's handshake follows it.
			c.VerifyConnection = func(tls.ConnectionState) error { holdGate(l); return nil }
			begun, _ := l.dialTLS(c)
			begun.get("/").want(t, "200", "ok")

			c.VerifyConnection = nil
			resumed, _ := l.dialTLS(c)
			resumed.get("/").want(t, "200", "ok")

			// After a change of the keys, the ticket is useless and must not pass the queue.
			if err := l.proxy.SetTicketKeys([][32]byte{{1}}); err != nil {
				t.Fatal(err)
			}
			if err := tls.Client(l.dial().Conn, c).Handshake(); err == nil {
				t.Error("a client got a signature without a slot")
			}
			l.await(func() bool { return handshakeFailures(l)["overload"] == 1 })
		})
	}
}

func TestAClientThatHasLeftCostsNoSignature(t *testing.T) {
	t.Parallel()
	l := startLabTLS(t, newAuthority("ca"), labOptions{}, listenerTLS("", closedPort(t)))
	release := holdGate(l)
	c := l.dial()
	go tls.Client(c.Conn, &tls.Config{ServerName: "a.example"}).Handshake()
	awaitWaitingHandshakes(l, 1)
	c.Close()
	l.await(func() bool { return handshakeFailures(l)["client_abort"] == 1 })
	awaitWaitingHandshakes(l, 0)
	release()
	if used := usedSlots(l); used != 0 {
		t.Errorf("%d slots are in use", used)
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
