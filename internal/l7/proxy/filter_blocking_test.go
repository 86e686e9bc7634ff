package proxy

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// The timeouts of the step before a Blocking phase must not end the request during the
// phase.
func TestABlockingPhaseMayExceedTheConnectTimeout(t *testing.T) {
	testenv.SkipIfShort(t)
	var running atomic.Pointer[lab]
	dawdle := func() { running.Load().advance(2 * connectTimeout) }
	limited := func(document string) string {
		return strings.Replace(document, "app: {", "app: { connections: { per_backend: 1 },", 1)
	}
	for name, f := range map[string]l7.Filter{
		"Upstream": {Upstream: func(*l7.Session, *l7.Request) error { dawdle(); return nil }},
		"Pick":     {Pick: func(*l7.Session) (*l7.Backend, error) { dawdle(); return nil, nil }},
		"Retry":    {Retry: func(*l7.Session, error) bool { dawdle(); return true }},
		"RequestBody": {RequestBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) {
			dawdle()
			return p, nil
		}},
		"Response": {Response: func(*l7.Session, *l7.Response) error { dawdle(); return nil }},
	} {
		f.Blocking = true
		t.Run(name, func(t *testing.T) {
			o := startOrigin(t, echo)
			l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}},
				limited(routeWithFilters([]string{"f"}, closedPort(t), o.addr)))
			running.Store(l)
			c := l.dial()
			for range 2 {
				c.send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab").response().want(t, "200", "PUT / HTTP/1.1|ab")
			}
		})
	}
}

func TestTheLoopRunsDuringEveryBlockingPhase(t *testing.T) {
	t.Parallel()
	var l atomic.Pointer[lab]
	tr := new(trace)
	awaitLoop := func(phase string) {
		ran := make(chan struct{})
		l.Load().proxy.server.Threads[0].Loop.Post(func() { close(ran) })
		select {
		case <-ran:
			tr.add("%s", phase)
		case <-t.Context().Done(): // the request has timed out
		}
	}
	f := l7.Filter{
		Blocking: true,
		Request:  func(*l7.Session) (*l7.Response, error) { awaitLoop("Request"); return nil, nil },
		Pick:     func(*l7.Session) (*l7.Backend, error) { awaitLoop("Pick"); return nil, nil },
		Upstream: func(*l7.Session, *l7.Request) error { awaitLoop("Upstream"); return nil },
		Retry:    func(*l7.Session, error) bool { awaitLoop("Retry"); return true },
		Response: func(*l7.Session, *l7.Response) error { awaitLoop("Response"); return nil },
	}
	o := startOrigin(t, echo)
	l.Store(startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, closedPort(t), o.addr)))
	c := l.Load().dial()
	for range 2 { // one of them begins with the closed port
		c.get("/").want(t, "200", "GET / HTTP/1.1|")
	}
	for _, phase := range []string{"Request", "Pick", "Upstream", "Retry", "Response"} {
		if !strings.Contains(tr.String(), phase) {
			t.Errorf("no phase %s in %q", phase, tr)
		}
	}
}

// The timeout of a queue must not end the request either.
func TestABlockingPhaseMayExceedTheQueueTimeout(t *testing.T) {
	testenv.SkipIfShort(t)
	var running atomic.Pointer[lab]
	f := l7.Filter{Blocking: true, Upstream: func(*l7.Session, *l7.Request) error {
		running.Load().advance(queueTimeout * 6 / 10)
		return nil
	}}
	o := startOrigin(t, echo)
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}},
		strings.Replace(routeWithFilters([]string{"f"}, o.addr), "app: {",
			"app: { connections: { per_backend: 1 },", 1))
	running.Store(l)
	var clients sync.WaitGroup
	for range 2 {
		clients.Go(func() {
			r := l.dial().get("/")
			if !strings.HasPrefix(r.status, "HTTP/1.1 200") {
				t.Errorf("got %s %s", r.status, r.body)
			}
		})
	}
	clients.Wait()
}

// A filter that reads a response off the loop, or in its Log phase, must see the right
// one, even if the stream of the backend has ended and other requests follow.
func TestFiltersCanReadTheResponseOfAClosedHTTP2Stream(t *testing.T) {
	testenv.SkipIfShort(t)
	o := startRawOrigin(t, func(r *raw, _ int) {
		for {
			id, path := r.awaitPath()
			if id == 0 {
				return
			}
			switch {
			case strings.Contains(path, "bodyless"):
				r.head(id, true, ":status", "204", "x-path", path)
			case strings.Contains(path, "trailers"):
				r.head(id, false, ":status", "200", "x-path", path)
				r.head(id, true, "x-end", path)
			case strings.Contains(path, "cut"):
				r.head(id, false, ":status", "200", "x-path", path)
				r.fr.WriteRSTStream(id, http2.ErrCodeInternal)
			case strings.Contains(path, "silent"):
				r.head(id, false, ":status", "200", "x-path", path)
			default:
				r.head(id, false, ":status", "200", "x-path", path)
				r.fr.WriteData(id, true, []byte("body"))
			}
		}
	})
	for _, blocking := range []bool{true, false} {
		for _, phase := range []string{"Response", "Log"} {
			for _, kind := range []string{"bodyless", "whole", "trailers", "cut", "silent"} {
				t.Run(fmt.Sprintf("%s %s blocking=%v", phase, kind, blocking), func(t *testing.T) {
					f := l7.Filter{Blocking: blocking}
					look := func(s *l7.Session) {
						for range 3 {
							if s.Response == nil || s.Response.Status < 200 || s.Response.Header.Get("x-path") != s.Request.Target {
								t.Errorf("%s: the filter sees %+v", s.Request.Target, s.Response)
								return
							}
							if blocking {
								time.Sleep(5 * time.Millisecond)
							}
						}
					}
					if phase == "Response" {
						f.Response = func(s *l7.Session, _ *l7.Response) error { look(s); return nil }
					} else {
						f.Log = func(s *l7.Session, _ error) { look(s) }
					}
					document := listening("half_close: abort",
						strings.Replace(routeWithFilters([]string{"f"}, o.addr), "app: {", "app: { protocol: http2,", 1))
					l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, document)
					var clients sync.WaitGroup
					for i := range 4 {
						clients.Go(func() {
							for j := range 4 {
								c := l.dial().send(fmt.Sprintf("GET /%s/%d/%d HTTP/1.1\r\nHost: a\r\n\r\n", kind, i, j))
								if kind == "silent" {
									c.head() // and leaves
								} else {
									c.response()
								}
								c.Close()
							}
						})
					}
					clients.Wait()
					wantNoState(t, l)
				})
			}
		}
	}
}

// awaitPath reads a request without a body and returns its stream and path, or 0 at the
// end of the connection.
func (r *raw) awaitPath() (uint32, string) {
	for {
		f, err := r.fr.ReadFrame()
		if err != nil {
			return 0, ""
		}
		switch f := f.(type) {
		case *http2.SettingsFrame:
			if !f.IsAck() {
				r.fr.WriteSettingsAck()
			}
		case *http2.MetaHeadersFrame:
			return f.StreamID, f.PseudoValue("path")
		}
	}
}
