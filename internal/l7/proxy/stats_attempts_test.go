package proxy

import (
	"crypto/tls"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/stats"
)

// awaitAttempts waits until the proxy has counted exactly these attempts of one kind.
func (l *lab) awaitAttempts(kind stats.AttemptKind, served, lost uint64) {
	l.t.Helper()
	l.await(func() bool {
		var sum stats.Attempts
		for _, a := range l.proxy.Stats().Attempts {
			if a.Kind == kind && a.Listener == "web" {
				sum.Served, sum.Lost = sum.Served+a.Served, sum.Lost+a.Lost
			}
		}
		return sum.Served == served && sum.Lost == lost
	})
}

func TestRequestsAndHandshakesCountAsAttempts(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	backend, accepted := startPassiveOrigin(t)
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", backend))
	client, _ := l.dialTLS(&tls.Config{ServerName: "a.example", RootCAs: a.Pool()})
	client.send("GET / HTTP/1.1\r\nHost: a.example\r\n\r\nGET /missing HTTP/1.1\r\nHost: a.example\r\n\r\n")
	origin := <-accepted
	for _, status := range []string{"200 OK", "404 Not Found"} {
		origin.request()
		origin.send("HTTP/1.1 " + status + "\r\nContent-Length: 0\r\n\r\n")
		client.response()
	}
	l.awaitAttempts(stats.RequestAttempts, 1, 1)

	distrusts := tls.Client(l.dial().Conn, &tls.Config{ServerName: "a.example", RootCAs: newAuthority("other").Pool()})
	if distrusts.Handshake() == nil {
		t.Fatal("the client accepts a certificate of an unknown authority")
	}
	l.awaitAttempts(stats.HandshakeAttempts, 1, 1)
	if got := l.proxy.count("lbd_client_attempts_total", "listener", "web", "outcome", "lost"); got != 2 {
		t.Errorf("the metric has %v lost attempts, want 2", got)
	}
}

func TestAnOpenConnectionIsServedOnceAndAMuteOneIsLost(t *testing.T) {
	t.Parallel()
	backend, accepted := startPassiveOrigin(t)
	from, to := startLab(t, labOptions{}, tcpTo(backend)), startLab(t, labOptions{}, tcpTo(backend))
	client := from.dial()
	origin := <-accepted
	origin.send("hello")
	client.body(5)
	from.advance(3 * engine.SweepEvery)
	from.awaitAttempts(stats.ConnectionAttempts, 1, 0)

	moveAll(t, from, to)
	client.Close()
	origin.Close()
	to.waitForNoClients()
	client = to.dial().send("hello")
	origin = <-accepted
	origin.body(5)
	origin.Close()
	client.Close()
	to.awaitAttempts(stats.ConnectionAttempts, 0, 1)
}

func TestAClientThatLeavesIsAnErrorOnlyIfTheBackendKeptItWaiting(t *testing.T) {
	const page, video = "Content-Length: 4000\r\n\r\nabc", "Content-Length: 1000000000\r\n\r\nabc"
	for name, c := range map[string]struct {
		request, response string // after the first lines
		wait              time.Duration
		errors            float64
	}{
		"no response":            {"\r\n", "", 8 * time.Second, 1},
		"a page that stalls":     {"\r\n", page, 8 * time.Second, 1},
		"a short pause":          {"\r\n", page, time.Second, 0},
		"an idle stream":         {"\r\n", "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n", 8 * time.Second, 0},
		"no first event":         {"Accept: text/event-stream\r\n\r\n", "", 8 * time.Second, 0},
		"an upload that stalls":  {"Content-Length: 10\r\n\r\nabc", "", 8 * time.Second, 0},
		"a video that is paused": {"\r\n", video, 8 * time.Second, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			backend, accepted := startPassiveOrigin(t)
			l := startLab(t, labOptions{}, pool(backend))
			log, client := l.startLog(), l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n"+c.request)
			origin := <-accepted
			origin.request()
			if c.response != "" {
				origin.send("HTTP/1.1 200 OK\r\n" + c.response)
				client.head()
			}
			if c.response == video {
				go origin.send(strings.Repeat("v", 32<<20))
				l.await(func() bool { return strings.Contains(l.summary(stats.ConnectionSelector{}), "client reads") })
			}
			l.advance(c.wait)
			client.Reset()
			line, s := <-log.lines, l.proxy.Stats()
			got := [...]float64{sumSamples(s, "lbd_request_errors_total", ""), float64(s.Routes.Series[0].Errors), float64(len(s.Failures))}
			if got != [...]float64{c.errors, c.errors, c.errors} {
				t.Errorf("the listener, the route and the status have %v errors, want %v: %v", got, c.errors, line)
			}
		})
	}
}
