package proxy

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/l7"
)

// upperCaseFilter has a filter that changes every body.
func upperCaseFilter() map[string]l7.Filter {
	return map[string]l7.Filter{"louder": {ResponseBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) {
		return []byte(strings.ToUpper(string(p))), nil
	}}}
}

func TestChangedBodiesHaveNoDigestInTheirTrailers(t *testing.T) {
	t.Parallel()
	o := startOrigin(t,
		respondWith("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: Content-Digest, X-T\r\n\r\n2\r\nok\r\n0\r\nContent-Digest: x\r\nX-T: 1\r\n\r\n"))
	l := startLab(t, labOptions{filters: upperCaseFilter()}, routed("filters: [louder]", o.addr))
	r := l.dial().get("/")
	if r.body != "OK" || strings.Contains(r.trailer, "Digest") || !strings.Contains(r.trailer, "X-T: 1") {
		t.Errorf("got body %q, trailer %q", r.body, r.trailer)
	}
}

// A filter describes the body in the head, so it must know whether there is one.
func TestFiltersKnowThatABodyIsEmpty(t *testing.T) {
	const head = "HTTP/1.1 200 OK\r\nETag: \"v1\"\r\n"
	writes := func(parts ...string) func(*peer) {
		return func(c *peer) {
			for c.request() != "" {
				for _, p := range parts {
					c.send(p)
					time.Sleep(time.Millisecond)
				}
				if strings.Contains(parts[0], "close") {
					return
				}
			}
		}
	}
	byHTTP2 := startRawOrigin(t, func(r *raw, _ int) {
		for id := r.awaitRequest(); id != 0; id = r.awaitRequest() {
			r.head(id, false, ":status", "200", "etag", `"v1"`)
			time.Sleep(time.Millisecond)
			r.fr.WriteData(id, true, nil)
		}
	})
	for name, document := range map[string]string{
		"chunked, in one write":  pool(startOrigin(t, writes(head+"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n")).addr),
		"chunked, in two writes": pool(startOrigin(t, writes(head+"Transfer-Encoding: chunked\r\n\r\n", "0\r\n\r\n")).addr),
		"until the close":        pool(startOrigin(t, writes(head+"Connection: close\r\n\r\n")).addr),
		"HTTP/2":                 poolH2("http2", byHTTP2.addr),
	} {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, labOptions{filters: upperCaseFilter()},
				strings.Replace(document, "pool: app", "pool: app, filters: [louder]", 1))
			c := l.dial()
			for range 2 { // the second request reuses the connection
				if r := c.get("/"); field(r.head, "Content-Length") != "0" || field(r.head, "ETag") != `"v1"` {
					t.Errorf("got %s", r.head)
				}
			}
		})
	}
}

// An event stream may send nothing for a long time after its head.
func TestAHeadIsDelayedOnlyBriefly(t *testing.T) {
	t.Parallel()
	addr, accepted := startPassiveOrigin(t)
	l := startLab(t, labOptions{filters: upperCaseFilter()},
		strings.Replace(pool(addr), "pool: app", "pool: app, filters: [louder]", 1))
	r := l.raw()
	r.head(1, true, request("GET", "/")...)
	backend := <-accepted
	backend.request()
	backend.send("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n")
	l.outlast(20 * time.Millisecond)
	r.want("HEADERS 1 :status=200 content-type=text/event-stream")
	backend.send("2\r\nok\r\n0\r\n\r\n")
	r.want(`DATA 1 "OK"`, `DATA 1 "" end`)
}

// A RequestBody phase may block while the body of the response arrives.
func TestADelayedHeadWaitsForABlockingPhase(t *testing.T) {
	headSent, blocked, bodySent := make(chan bool), make(chan bool), make(chan bool)
	var running atomic.Pointer[lab]
	f := l7.Filter{Blocking: true,
		RequestBody: func(_ *l7.Session, p []byte, end bool) ([]byte, error) {
			if end {
				blocked <- true
				<-bodySent
				running.Load().finishTurn()
			}
			return p, nil
		},
		ResponseBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return p, nil }}
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
		close(headSent)
		<-blocked
		c.send("2\r\nok\r\n0\r\n\r\n")
		close(bodySent)
		c.readAll()
	})
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routed("filters: [f]", o.addr))
	running.Store(l)
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\na")
	<-headSent
	c.send("b").response().want(t, "200", "ok")
}
