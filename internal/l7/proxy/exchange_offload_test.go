package proxy

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/l7"
)

// routeWithFiltersH2 is routeWithFilters with HTTP/2 backends.
func routeWithFiltersH2(names []string, backends ...string) string {
	return strings.Replace(routeWithFilters(names, backends...), "app: {", "app: { protocol: http2,", 1)
}

// The stream of an HTTP/2 backend may have ended, and its memory may serve another
// request, while a phase still reads the response.
func TestABlockingPhaseCanReadTheResponseOfAReusedHTTP2Stream(t *testing.T) {
	t.Parallel()
	for name, body := range map[string]string{"with a body": "ok", "without": ""} {
		t.Run(name, func(t *testing.T) {
			blocked, release := make(chan bool), make(chan bool)
			o := startH2Origin(t, 0, func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("X-Path", r.URL.Path)
				w.WriteHeader(201)
				io.WriteString(w, body)
			})
			f := l7.Filter{Blocking: true, Response: func(s *l7.Session, r *l7.Response) error {
				if s.Request.Target == "/slow" {
					blocked <- true
					<-release
				}
				r.Header.Set("X-Seen", r.Header.Get("x-path"))
				return nil
			}}
			l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFiltersH2([]string{"f"}, o.addr))
			slow := l.dial().send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n")
			<-blocked
			other := l.dial()
			for range 3 {
				other.get("/quick").want(t, "201", body)
			}
			release <- true
			r := slow.response()
			r.want(t, "201", body)
			if field(r.head, "x-path") != "/slow" || field(r.head, "x-seen") != "/slow" {
				t.Errorf("got\n%s", r.head)
			}
		})
	}
}

// A response that arrives during a Blocking phase waits until the phase has returned.
// Pausing the stream does not hold back the head of an HTTP/2 response.
func TestEventsAreDeferredDuringABlockingPhase(t *testing.T) {
	asked, blocked, release, answered := make(chan bool), make(chan bool), make(chan bool), make(chan bool)
	o := startRawOrigin(t, func(r *raw, conn int) {
		for {
			f, err := r.fr.ReadFrame()
			if err != nil {
				return
			}
			switch f := f.(type) {
			case *http2.SettingsFrame:
				if !f.IsAck() {
					r.fr.WriteSettingsAck()
				}
			case *http2.MetaHeadersFrame:
				close(asked)
				<-blocked
				r.head(1, true, ":status", "413", "x-early", "1")
				r.fr.WritePing(false, [8]byte{1})
			case *http2.PingFrame: // the response to the PING: the proxy has read the head
				close(answered)
			}
		}
	})
	f := l7.Filter{Blocking: true, RequestBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) {
		close(blocked)
		<-release
		return p, nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFiltersH2([]string{"f"}, o.addr))
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n")
	<-asked
	c.send("hello")
	<-answered
	l.advance(time.Second)
	if c.hasInput() {
		t.Error("answered before the phase was over")
	}
	release <- true
	r := c.response()
	r.want(t, "413", "")
	if field(r.head, "x-early") != "1" {
		t.Errorf("got\n%s", r.head)
	}
}

// The total timeout may pass while a phase blocks and the connection to the backend is
// being opened.
func TestATotalTimeoutDoesNotWaitForABlockingPhase(t *testing.T) {
	blocked, release := make(chan bool), make(chan bool)
	o := startOrigin(t, func(c *peer) { c.readAll() }) // shakes no hands
	f := l7.Filter{Blocking: true, RequestBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) {
		blocked <- true
		<-release
		return p, nil
	}}
	document := strings.Replace(routed("timeout: { total: 1s }, filters: [{f: {}}]", o.addr),
		"app: {", "app: { tls: { insecure: true },", 1)
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, document)
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello")
	<-blocked
	l.outlast(time.Second)
	c.response().want(t, "504", "504 Gateway Timeout: filter_error\n")
	release <- true
	l.await(func() bool { return l.blockingPhases() == 0 })
}

// The client may read the buffered part of a body while a phase blocks on the next piece.
func TestABodyContinuesAfterABlockingPhase(t *testing.T) {
	t.Parallel()
	blocked, release := make(chan bool), make(chan bool)
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n1\r\nc\r\n")
		c.request() // never comes: the test says when to go on
	})
	f := l7.Filter{Blocking: true, ResponseBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) {
		if string(p) == "c" {
			blocked <- true
			<-release
		}
		return p, nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, o.addr))
	r := l.raw()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1})
	r.head(1, true, request("GET", "/")...)
	r.want("HEADERS 1 :status=200", `DATA 1 "a"`)
	<-blocked
	r.fr.WriteWindowUpdate(1, 100)
	r.want(`DATA 1 "b"`)
	r.fr.WritePing(false, [8]byte{})
	r.want("PONG") // the proxy has handled the WINDOW_UPDATE
	release <- true
	r.want(`DATA 1 "c"`)
	o.mu.Lock()
	io.WriteString(o.open[0], "4\r\nrest\r\n0\r\n\r\n")
	o.mu.Unlock()
	r.want(`DATA 1 "rest"`, `DATA 1 "" end`)
}

// A Log phase must run, because it may release what the Request phase acquired.
func TestLogPhasesRunAboveTheLimitOfBlockingPhases(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	logged := make(chan bool, 1)
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": {Blocking: true, Log: func(*l7.Session, error) { logged <- true }}}},
		routeWithFilters([]string{"f"}, o.addr))
	for range 2 * engine.MaxBlocking {
		l.proxy.engine.View.Load().Routes[0].Chain.Filters[0].BlockingPhases().Add(fairshare.Client{})
	}
	l.dial().get("/").want(t, "200", "ok")
	select {
	case <-logged:
	case <-time.After(patience):
		t.Error("it was not called")
	}
}
