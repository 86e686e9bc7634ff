package proxy

import (
	"context"
	"crypto/tls"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	quicgo "github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// startLabWithShortDefaults runs a proxy whose defaults of timeout.request and timeout.idle are 20 ms.
func startLabWithShortDefaults(t *testing.T, document string) *lab {
	l := startLab(t, labOptions{}, document)
	cfg, _ := config.Parse([]byte(document), config.Options{})
	cfg.Routes[0].Timeout.Request, cfg.Routes[0].Timeout.Idle = 20*time.Millisecond, 20*time.Millisecond
	s, err := l.proxy.Prepare(2, cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	l.proxy.Commit(s)
	return l
}

func TestOnlyStreamsSurviveTheDefaultTimeouts(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "it waits for timers")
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
			o := startOrigin(t, func(p *peer) {
				p.request()
				p.send(c.before)
				time.Sleep(300 * time.Millisecond) // the silence
				p.send(c.after).readAll()
			})
			p := startLabWithShortDefaults(t, routed(c.route, o.addr)).dial()
			start := time.Now()
			r := p.send(c.method + " / HTTP/1.1\r\nHost: a\r\n" + c.field + "\r\n").response()
			if (r.body == "ok") != c.survives || time.Since(start) >= patience {
				t.Errorf("got %q %q", r.status, r.body)
			}
		})
	}
}

func TestSilentHTTP3StreamsOutlastTheIdleTimeoutOfQUIC(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "it waits for timers")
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
	useRealClock(t, "it waits for timers")
	var pings atomic.Int64
	o := startRawOrigin(t, func(r *raw, _ int) {
		for f, err := r.fr.ReadFrame(); err == nil; f, err = r.fr.ReadFrame() {
			if p, ok := f.(*http2.PingFrame); ok {
				pings.Add(1)
				r.fr.WritePing(true, p.Data)
			}
		}
	})
	l := startLab(t, labOptions{}, strings.Replace(poolH2("http2", o.addr), "pool: app", "pool: app, timeout: { request: 1s }", 1))
	l.setTimeoutsH2(func(t *engine.TimeoutsH2) { t.PingAfter, t.Check = 100*time.Millisecond, 20*time.Millisecond })
	l.dial().get("/")
	if pings.Load() > 1 {
		t.Errorf("the backend got %d PINGs", pings.Load())
	}
}
