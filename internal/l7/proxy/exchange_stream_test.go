package proxy

import (
	"context"
	"crypto/tls"
	"net/http"
	"testing"
	"time"

	quicgo "github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestOnlyStreamsSurviveTheDefaultTimeouts(t *testing.T) {
	const chunked, sized = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\no\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no"
	for _, c := range []struct {
		name, route, method, field, before, after string
		survives                                  bool
	}{
		{"a body of unknown length", "", "POST", "", chunked, "1\r\nk\r\n0\r\n\r\n", true},
		{"the head for a POST", "", "POST", "", "", ok, true},
		{"the head of an event stream", "", "GET", "Accept: text/event-stream\r\n", "", ok, true},
		{"a body of known length", "", "POST", "", sized, "", false},
		{"the head for a GET", "", "GET", "", "", "", false},
		{"a stream with timeout.idle", "timeout: { idle: 30s }", "POST", "", chunked, "", false},
		{"a POST with timeout.request", "timeout: { request: 60s }", "POST", "", "", "", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			addr, accepted := startPassiveOrigin(t)
			l := startLab(t, labOptions{}, routed(c.route, addr))
			p := l.dial().send(c.method + " / HTTP/1.1\r\nHost: a\r\n" + c.field + "\r\n")
			backend := <-accepted
			backend.request()
			backend.send(c.before)
			l.advance(9 * time.Minute)
			isOpen := l.proxy.Stats().Requests == 1
			backend.send(c.after)
			if r := p.response(); isOpen != c.survives || (r.body == "ok") != c.survives {
				t.Errorf("got %q %q", r.status, r.body)
			}
		})
	}
}

func TestSilentHTTP3StreamsOutlastTheIdleTimeoutOfQUIC(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "quic-go measures the idle time")
	const idle = time.Second
	backend := startBackend(t, func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(2 * idle) // the silence
		w.Write([]byte("ok"))
	})
	l := startLabH3(t, labOptions{}, listenerTLS("", backend))
	l.setTimeouts(func(to *server.TimeoutsH3) { to.Check = 50 * time.Millisecond })
	tr := &http3.Transport{TLSClientConfig: l.tlsConfig(), Dial: func(
		ctx context.Context, _ string, c *tls.Config, _ *quicgo.Config,
	) (*quicgo.Conn, error) {
		return quicgo.DialAddr(ctx, l.udp, c, &quicgo.Config{HandshakeIdleTimeout: patience, MaxIdleTimeout: idle})
	}}
	defer tr.Close()
	if _, body := exchangeH3(t, &http.Client{Transport: tr}, newRequest(t, "GET", "/", nil)); body != "ok" {
		t.Errorf("got %q", body)
	}
}

func TestASilentStreamCausesOnePING(t *testing.T) {
	t.Parallel()
	l, _, backend := startCallToBackendH2(t, asking)
	l.outlast(timeoutsH2.PingAfter + timeoutsH2.Check)
	backend.fr.WritePing(true, backend.awaitPing().Data)
	l.advance(4 * timeoutsH2.PingAfter)
	backend.fr.WritePing(false, [8]byte{})
	if !backend.awaitPing().IsAck() {
		t.Error("the backend got a second PING")
	}
}
