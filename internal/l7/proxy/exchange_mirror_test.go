package proxy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// startRecordingOrigin starts a backend that sends the requests it gets to a channel.
func startRecordingOrigin(t testing.TB, response string) (*origin, chan string) {
	got := make(chan string, 1000)
	return startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			body := ""
			if n := field(head, "content-length"); n != "" {
				var length int
				fmt.Sscan(n, &length)
				body = c.body(length)
			} else if field(head, "transfer-encoding") != "" {
				body, _ = c.chunks()
			}
			got <- head + "\n\n" + body
			c.send(response)
		}
	}), got
}

// mirrorConfig returns a configuration that mirrors all requests to the pool shadow.
func mirrorConfig(app, shadow string) string {
	return routeWithFilters([]string{"mirror", "edit"}, app) + fmt.Sprintf("  shadow: { backends: [%q] }\n", shadow)
}

var mirrorFilters = map[string]l7.Filter{
	"mirror": stock.Borrowing(l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) {
		stock.Of(s).Mirror(s.PoolNamed("shadow"))
		return nil, nil
	}}),
	"edit": {
		Upstream:    func(_ *l7.Session, r *l7.Request) error { r.Target += "?edited"; return nil },
		RequestBody: func(s *l7.Session, p []byte, _ bool) ([]byte, error) { return []byte(strings.ToUpper(string(p))), nil },
	},
}

func (l *lab) awaitCopies(n int) {
	l.t.Helper()
	for deadline := time.Now().Add(patience); int(l.count("lbd_mirrored_requests_total")) < n; {
		if time.Now().After(deadline) {
			l.t.Fatalf("%v copies, want %d", l.count("lbd_mirrored_requests_total"), n)
		}
	}
}

func TestACopyEqualsTheRequestToTheBackend(t *testing.T) {
	t.Parallel()
	app, got := startRecordingOrigin(t, ok)
	shadow, copies := startRecordingOrigin(t, "HTTP/1.1 500 Oh\r\nContent-Length: 3\r\n\r\nbad")
	l := startLab(t, labOptions{filters: mirrorFilters}, mirrorConfig(app.addr, shadow.addr))
	c := l.dial()
	for i, request := range []string{
		"GET /a HTTP/1.1\r\nHost: a.example\r\nX-A: 1\r\n\r\n",
		"POST /b HTTP/1.1\r\nHost: a.example\r\nContent-Length: 5\r\n\r\nhello",
		"POST /c HTTP/1.1\r\nHost: a.example\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n3\r\nyou\r\n0\r\n\r\n",
		"GET /d HTTP/1.1\r\nHost: a.example\r\nX-Forwarded-For: 1.2.3.4\r\n\r\n",
	} {
		c.send(request).response().want(t, "200", "ok")
		l.awaitCopies(i + 1)
		if a, b := <-got, <-copies; a != b || !strings.Contains(a, "?edited") {
			t.Errorf("the backend got\n%s\nthe copy is\n%s", a, b)
		}
	}
}

// The client gets its response whatever happens to the copy.
func TestAFailingCopyDoesNotAffectTheClient(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	app := startOrigin(t, func(c *peer) {
		for c.request() != "" {
			c.chunks()
			c.send(ok)
		}
	})
	hanging := startOrigin(t, func(c *peer) { c.readAll() })
	for name, shadow := range map[string]string{
		"refuses": "127.0.0.1:1",
		"hangs":   hanging.addr,
		"resets":  startOrigin(t, func(c *peer) { c.line() }).addr,
		"rubbish": startOrigin(t, respondWith("rubbish\r\n\r\n")).addr,
		"early":   startOrigin(t, func(c *peer) { c.send("HTTP/1.1 413 No\r\nConnection: close\r\nContent-Length: 0\r\n\r\n") }).addr,
	} {
		l := startLab(t, labOptions{filters: mirrorFilters}, mirrorConfig(app.addr, shadow))
		c := l.dial()
		for range 2 * engine.MaxCopies {
			c.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello").response().want(t, "200", "ok")
		}
		if name == "hangs" {
			l.awaitCopies(engine.MaxCopies) // the requests above the limit, which are not copied
			runOnLoop(l, func() {
				if n := l.proxy.server.Threads[0].Copies.Load(); n != engine.MaxCopies {
					t.Errorf("%d copies are under way, want %d", n, engine.MaxCopies)
				}
			})
			l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "shadow", Address: shadow}: {Disable: true}}})
		}
		l.awaitCopies(2 * engine.MaxCopies)
		runOnLoop(l, func() {
			if n := l.proxy.server.Threads[0].Copies.Load(); n != 0 {
				t.Errorf("%s: %d copies are left", name, n)
			}
		})
		if n := l.proxy.Stats().Requests; n != 0 {
			t.Errorf("%s: %d requests are left", name, n)
		}
	}
}

func TestRequestsWithLargeBodiesAreNotCopied(t *testing.T) {
	t.Parallel()
	app, _ := startRecordingOrigin(t, ok)
	shadow, copies := startRecordingOrigin(t, ok)
	l := startLab(t, labOptions{filters: mirrorFilters}, mirrorConfig(app.addr, shadow.addr))
	c := l.dial()
	send := func(n int) {
		c.send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", n, strings.Repeat("x", n))).response().want(t,
			"200", "ok")
	}
	send(engine.MaxCopyBody + 1)
	l.awaitCopies(1)
	if len(copies) > 0 {
		t.Error("it was copied")
	}
	send(engine.MaxCopyBody)
	l.awaitCopies(2)
	if len(copies) != 1 {
		t.Error("one of the limit's size was not copied")
	}
}

// If the client closes the connection during its request, there is no copy.
func TestIncompleteRequestsAreNotCopied(t *testing.T) {
	t.Parallel()
	app, _ := startRecordingOrigin(t, ok)
	shadow, _ := startRecordingOrigin(t, ok)
	l := startLab(t, labOptions{filters: mirrorFilters}, mirrorConfig(app.addr, shadow.addr))
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhe")
	for app.conns.Load() == 0 {
	}
	c.Close()
	for l.proxy.Stats().Connections > 0 {
	}
	if shadow.conns.Load() != 0 || l.count("lbd_mirrored_requests_total") != 0 {
		t.Error("there is a copy")
	}
}
