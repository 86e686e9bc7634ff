package proxy

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

// holdGate makes new clients wait, until release is called.
func holdGate(l *lab) (release func()) {
	hold := func(isHeld bool) {
		for i, t := range l.proxy.engine.Threads {
			l.runOnThread(i, func() { t.Handshakes.Hold(isHeld) })
		}
	}
	hold(true)
	return func() { hold(false) }
}

func handshakeLoad(l *lab) (used, waiting int) {
	for i, t := range l.proxy.engine.Threads {
		l.runOnThread(i, func() {
			u, w := t.Handshakes.Load()
			used, waiting = used+u, waiting+w
		})
	}
	return used, waiting
}

func usedSlots(l *lab) int {
	used, _ := handshakeLoad(l)
	return used
}

func awaitWaitingHandshakes(l *lab, want int) {
	l.await(func() bool { _, n := handshakeLoad(l); return n == want })
}

// fillGate lines up as many clients from 127.0.0.1 as may wait.
func fillGate(l *lab) (release func()) {
	release = holdGate(l)
	client, server := net.Pipe()
	defer server.Close()
	go tls.Client(client, &tls.Config{ServerName: "a.example", CurvePreferences: []tls.CurveID{tls.X25519}}).Handshake()
	hello := make([]byte, 4096)
	n, _ := server.Read(hello)
	for range tlsconn.MaxWaitingHandshakes {
		l.dial().send(string(hello[:n]))
	}
	awaitWaitingHandshakes(l, tlsconn.MaxWaitingHandshakes)
	return release
}

func TestTheHandshakesOfOneClientDoNotLockOthersOut(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", closedPort(t)))
	release, result := fillGate(l), make(chan error)
	visitor, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}).Dial("tcp", l.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer visitor.Close()
	go func() {
		result <- tls.Client(visitor, &tls.Config{RootCAs: a.Pool(), ServerName: "a.example"}).Handshake()
	}()
	l.await(func() bool { return handshakeFailures(l)["overload"] == 1 })
	release()
	if err := <-result; err != nil {
		t.Error(err)
	}
}

func TestOnlyNewClientsWaitBehindACrowd(t *testing.T) {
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
			late, result := tls.Client(l.dial().Conn, c), make(chan error)
			go func() { result <- late.Handshake() }()
			awaitWaitingHandshakes(l, 1)
			l.outlast(tlsconn.MaxWait)
			if <-result == nil {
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
