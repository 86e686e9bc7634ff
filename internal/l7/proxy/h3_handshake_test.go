package proxy

import (
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	quicgo "github.com/quic-go/quic-go"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/testing/quictest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func listenerQUIC(settings, backend string) string {
	return strings.Replace(listenerTLS("", backend), "protocol: https,", "protocol: https, quic: { "+settings+" },", 1)
}

// relay leads the next clients through a relay.
func (l *labH3) relay(rules ...quictest.Rule) {
	r, err := quictest.NewRelay(l.udp, rules...)
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(r.Close)
	l.udp = r.Addr()
}

func (l *labH3) handshakes(result string) int {
	return max(0, int(l.proxy.count("lbd_quic_handshakes_total", "result", result)))
}

// lastToken is a quicgo.TokenStore.
type lastToken struct {
	atomic.Pointer[quicgo.ClientToken]
}

func (s *lastToken) Pop(string) *quicgo.ClientToken      { return s.Swap(nil) }
func (s *lastToken) Put(_ string, t *quicgo.ClientToken) { s.Store(t) }

// dialEarly returns a connection as soon as it can send requests.
func (l *labH3) dialEarly(sessions tls.ClientSessionCache, tokens quicgo.TokenStore) *rawH3 {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	l.t.Cleanup(cancel)
	config := l.tlsConfig()
	config.ClientSessionCache = sessions
	conn, err := quicgo.DialAddrEarly(ctx, l.udp, config, &quicgo.Config{TokenStore: tokens, HandshakeIdleTimeout: patience})
	if err != nil {
		l.t.Fatal(err)
	}
	context.AfterFunc(ctx, func() { conn.CloseWithError(0, "") })
	return &rawH3{t: l.t, conn: conn, ctx: ctx}
}

func TestTheTokenOfOneNodeSavesTheRetryAtAnother(t *testing.T) {
	t.Parallel()
	token := new(lastToken)
	for i, wantRetry := range []bool{true, false} {
		l := startLabH3(t, labOptions{}, listenerQUIC("retry: always", closedPort(t)))
		l.dialEarly(nil, token)
		l.await(func() bool { return token.Load() != nil })
		if n := l.handshakes("retry"); n > 0 != wantRetry {
			t.Errorf("node %d sent %d Retry packets", i, n)
		}
	}
}

func TestOnlySafeRequestsOfProvenAddressesAreServedEarly(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, test := range []struct {
		name, method, setting string
		proven, early         bool
	}{
		{"a GET", "GET", "true", true, true},
		{"a DELETE", "DELETE", "true", true, false},
		{"no token", "GET", "true", false, false},
		{"turned off", "GET", "false", true, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			marks := make(chan string, 1)
			backend := startBackend(t, func(_ http.ResponseWriter, r *http.Request) { marks <- r.Header.Get("Early-Data") })
			l := startLabH3(t, labOptions{}, listenerQUIC("early_data: "+test.setting, backend))
			sessions, token := tls.NewLRUClientSessionCache(1), new(lastToken)
			l.dialEarly(sessions, token)
			l.await(func() bool { _, ok := sessions.Get("a.example"); return ok && token.Load() != nil })
			if !test.proven {
				token = new(lastToken) // the first connection stores its token again if the proxy retransmits it
			}
			// The handshake stalls until the backend has the request, or long enough for one that is served too early.
			l.relay(func(d *quictest.Datagram) {
				if !d.Up && len(marks) == 0 {
					d.Drop, d.Delay = test.early, 200*time.Millisecond
				}
			})
			r := l.dialEarly(sessions, token)
			s := r.open(requestH3(test.method, "/"))
			s.Close()
			if _, err := io.ReadAll(s); err != nil || len(marks) == 0 {
				t.Fatalf("no response of the backend: %v", err)
			}
			if mark := <-marks; mark == "1" != test.early {
				t.Errorf("the backend got Early-Data: %q", mark)
			}
			if used := r.conn.ConnectionState().Used0RTT; used != (test.setting == "true") {
				t.Errorf("early data was accepted: %v", used)
			}
		})
	}
}

func TestUnprovenAddressesGetAtMostThreeTimesTheirBytes(t *testing.T) {
	t.Parallel()
	cert, key := newAuthority("other").issue("a", "a.example")
	chain := []byte(strings.Repeat(string(cert), 35))
	l := startLabH3(t, labOptions{files: map[string][]byte{"a.pem": chain, "a.key": key}}, listenerTLS("", closedPort(t)))
	var up, down, repeated atomic.Int64
	l.relay(func(d *quictest.Datagram) {
		d.Drop = !d.Up || up.Load() > 2000 // the ClientHello has two datagrams
		switch {
		case !d.Up:
			down.Add(int64(len(d.Data)))
		case !d.Drop:
			up.Add(int64(len(d.Data)))
		case down.Load() > up.Load():
			repeated.Add(1)
		}
	})
	go quicgo.DialAddr(t.Context(), l.udp, l.tlsConfig(), &quicgo.Config{HandshakeIdleTimeout: patience})
	l.await(func() bool { return repeated.Load() > 2 })
	if down.Load() > 3*up.Load()+1280 { // quic-go completes the packet that reaches the limit
		t.Errorf("%d bytes caused %d", up.Load(), down.Load())
	}
}

func TestHTTP3BodiesSurviveABadNetwork(t *testing.T) {
	t.Parallel()
	l := startLabH3(t, labOptions{}, listenerTLS("", startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Write(body)
	})))
	bad := func(rule quictest.Rule) quictest.Rule {
		return quictest.Sometimes(0.02, func(d *quictest.Datagram) {
			if d.Data[0]&0x80 == 0 { // make e2e SUITE=interop covers handshakes, which would take seconds
				rule(d)
			}
		})
	}
	l.relay(bad(quictest.Drop), bad(quictest.Reorder), bad(quictest.Corrupt))
	want := strings.Repeat("0123456789abcdefg", 12000)
	if _, got := exchangeH3(t, l.client(), newRequest(t, "PUT", "/", strings.NewReader(want))); got != want {
		t.Errorf("got %s", shorten(got))
	}
}

func TestFailedHTTP3HandshakesAreCountedAndKept(t *testing.T) {
	t.Parallel()
	files := map[string][]byte{"ca.pem": newAuthority("clients").PEM()}
	l := startLabH3(t, labOptions{files: files}, listenerTLS(", client_ca: ca.pem", closedPort(t)))
	distrusts := l.tlsConfig()
	distrusts.RootCAs = newAuthority("other").Pool()
	for reason, config := range map[string]*tls.Config{"certificate": l.tlsConfig(), "distrusted": distrusts} {
		quicgo.DialAddr(t.Context(), l.udp, config, &quicgo.Config{HandshakeIdleTimeout: patience})
		l.await(func() bool {
			return l.proxy.count("lbd_tls_handshake_failures_total", "listener", "web", "reason", reason) == 1
		})
	}
	l.await(func() bool { return len(l.proxy.FailedRequests()) == 2 })
	if got := l.proxy.FailedRequests()[0].Host; got != distrusts.ServerName || got == "" {
		t.Errorf("the server name is %q", got)
	}
}

func TestHTTP3HandshakesWaitForTheirTurnToSign(t *testing.T) {
	t.Parallel()
	l := startLabH3(t, labOptions{}, listenerTLS("", closedPort(t)))
	slots := l.proxy.server.Threads[0].H3.Signing
	slots.Acquire(t.Context(), fairshare.Client{})
	go quicgo.DialAddr(t.Context(), l.udp, l.tlsConfig(), &quicgo.Config{HandshakeIdleTimeout: patience})
	l.await(func() bool { _, waiting := slots.Load(); return waiting == 1 })
	slots.Release()
	l.await(func() bool { return l.handshakes("ok") == 1 })
}
