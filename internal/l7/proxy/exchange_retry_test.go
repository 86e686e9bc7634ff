package proxy

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// respondLate returns a backend that reports each request that it has read completely. The test may then respond.
func respondLate(asked chan<- *peer) func(*peer) {
	return func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			n := 0
			fmt.Sscan(field(head, "content-length"), &n)
			c.body(n)
			if strings.Contains(head, "/hint") {
				c.send("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n")
			}
			asked <- c
		}
	}
}

const lateResponse = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nlate"

func TestALateResponseIsRetriedAtAnotherBackend(t *testing.T) {
	testenv.SkipIfShort(t)
	small, big := strings.Repeat("x", 60<<10), strings.Repeat("x", 65<<10)
	with := func(method, body string) string {
		return fmt.Sprintf("%s / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", method, len(body), body)
	}
	const get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	for _, c := range []struct {
		name, route, request string
		responds             bool   // the slow one responds after a minute
		want                 string // the responses to two requests; the slow one has its turn among them
	}{
		{"GET", "timeout: { request: 60s }", get, false, "200 GET / HTTP/1.1|, 200 GET / HTTP/1.1|"},
		{"DELETE without timeout.attempt", "timeout: { request: 60s }", "DELETE / HTTP/1.1\r\nHost: a\r\n\r\n", false, "200, 504"},
		{"DELETE", "timeout: { attempt: 60s, request: 5m }", "DELETE / HTTP/1.1\r\nHost: a\r\n\r\n", false,
			"200 DELETE / HTTP/1.1|, 200 DELETE / HTTP/1.1|"},
		{"PUT with a buffered body", "timeout: { attempt: 60s, request: 5m }", with("PUT", small), false, "200 PUT / HTTP/1.1|" +
			small + ", 200 PUT / HTTP/1.1|" + small},
		{"PUT with a body that is too large to buffer", "timeout: { attempt: 1s }", with("PUT", big), true,
			"200 PUT / HTTP/1.1|" + big + ", 200 late"},
		{"POST", "timeout: { request: 60s }", with("POST", "ab"), false, "200, 504"},
		{"POST with retry.methods", "timeout: { attempt: 60s, request: 5m }, retry: { methods: [POST] }", with("POST", "ab"),
			false, "200 POST / HTTP/1.1|ab, 200 POST / HTTP/1.1|ab"},
		{"GET without retry.methods", "timeout: { request: 60s }, retry: { methods: [POST] }", get, false, "200, 504"},
		{"a single attempt", "timeout: { request: 60s }, retry: { attempts: 1 }", get, false, "200, 504"},
		{"retry.on without timeout", "timeout: { request: 60s }, retry: { on: [connect, reset, refused] }", get, false, "200, 504"},
		{"timeout.attempt", "timeout: { attempt: 60s, request: 5m }", get, false, "200 GET / HTTP/1.1|, 200 GET / HTTP/1.1|"},
		{"POST that cannot be repeated has the full time", "timeout: { attempt: 1s }",
			with("POST", "ab"), true, "200 POST / HTTP/1.1|ab, 200 late"},
		{"after an interim response", "timeout: { request: 60s }", "GET /hint HTTP/1.1\r\nHost: a\r\n\r\n", false, "103, 200"},
		{"timeout.total", "timeout: { request: 5m, total: 60s }", get, false, "200, 504"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			asked := make(chan *peer, 2)
			slow, quick := startOrigin(t, respondLate(asked)), startOrigin(t, echo)
			l := startLab(t, labOptions{}, listening("early_hints: all", routed(c.route, slow.addr, quick.addr)))
			var got []string
			for range 2 {
				p := l.dial()
				go p.send(c.request)
				l.await(func() bool { return len(asked) > 0 || p.hasInput() })
				if len(asked) > 0 {
					backend := <-asked
					l.outlast(requestTimeout)
					if c.responds {
						backend.send(lateResponse)
					}
				}
				r := p.response()
				text := strings.TrimPrefix(strings.TrimPrefix(r.status, "HTTP/1.1 ")[:3]+" "+r.body, " ")
				if !strings.Contains(c.want, "|") {
					text = text[:3]
				}
				got = append(got, text)
			}
			if got[0] > got[1] {
				got[0], got[1] = got[1], got[0]
			}
			if text := strings.Join(got, ", "); text != c.want {
				t.Errorf("got %s, want %s", shorten(text), shorten(c.want))
			}
			if slow.conns.Load() == 0 {
				t.Error("the slow backend got no request")
			}
		})
	}
}

// S3 clients send Expect with each upload.
func TestAnUploadIsRetriedIfItsConnectionEndsAfterA100(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ method, last, want string }{{"PUT", "", "200"}, {"POST", "", "502"}, {"PUT", "HTTP/1.1 2", "502"}} {
		var uploads atomic.Int64
		o := startOrigin(t, func(p *peer) {
			for head := p.request(); head != ""; head = p.request() {
				if !strings.HasPrefix(head, "GET") {
					body := p.send("HTTP/1.1 100 Continue\r\n\r\n").body(2)
					if uploads.Add(1) == 1 || string(body) != "ab" {
						p.send(c.last)
						return
					}
				}
				p.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
			}
		})
		p := startLab(t, labOptions{}, pool(o.addr)).dial()
		p.get("/").want(t, "200", "") // the upload reuses this connection to the backend
		p.send(c.method + " / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n")
		if head := p.head(); !strings.HasPrefix(head, "HTTP/1.1 100") {
			t.Fatalf("%v: got %q, want a 100", c, head)
		}
		if head := p.send("ab").head(); !strings.HasPrefix(head, "HTTP/1.1 "+c.want) {
			t.Errorf("%v: got %q", c, head)
		}
	}
}

func TestALateResponseIsAwaitedWithoutAnotherBackend(t *testing.T) {
	for name, c := range map[string]struct {
		backends int
		requests int
	}{
		"a single backend": {1, 1},
		"two backends":     {2, 2},
		"three backends":   {3, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			asked := make(chan *peer, 3)
			var backends []string
			for range c.backends {
				backends = append(backends, startOrigin(t, respondLate(asked)).addr)
			}
			l := startLab(t, labOptions{}, routed("timeout: { attempt: 5s }", backends...))
			client := l.dial().send(asking)
			l.advance(requestTimeout / 2)
			l.await(func() bool { return len(asked) == c.requests })
			for range c.requests {
				(<-asked).send(lateResponse)
			}
			client.response().want(t, "200", "late")
			if n := int(l.count("lbd_retries_total")); n != c.requests-1 {
				t.Errorf("%d retries, want %d", n, c.requests-1)
			}
		})
	}
}

// Without a retry budget the attempt must not end earlier. Otherwise slow backends would
// become failing ones.
func TestALateResponseIsAwaitedWithoutARetryBudget(t *testing.T) {
	t.Parallel()
	asked := make(chan *peer, 2)
	a, b := startOrigin(t, respondLate(asked)), startOrigin(t, respondLate(asked))
	l := startLab(t, labOptions{}, routed("timeout: { attempt: 10ms }, retry: { budget: 0% }", a.addr, b.addr))
	const window = 10 * time.Second
	l.advance(window - l.proxy.server.Threads[0].Loop.Clock()%window) // all requests fall into one window of the budget
	c := l.dial()
	for range 14 {
		before := l.count("lbd_retries_total")
		c.send(asking)
		backend := <-asked
		l.advance(150 * time.Millisecond)
		if l.count("lbd_retries_total") > before {
			backend = <-asked
		}
		backend.send(lateResponse)
		c.response().want(t, "200", "late")
	}
	if n := l.count("lbd_retries_total"); n != 10 {
		t.Errorf("%d retries in 10 s, want 10", n)
	}
}

func TestGRPCCallsAreRetriedIfTheirMethodIsListed(t *testing.T) {
	testenv.SkipIfShort(t)
	quick := startRawOrigin(t, func(r *raw, _ int) {
		for {
			f, err := r.fr.ReadFrame()
			if err != nil {
				return
			}
			if f, ok := f.(*http2.DataFrame); ok && f.StreamEnded() {
				r.head(f.StreamID, false, ":status", "200", "content-type", "application/grpc")
				r.fr.WriteData(f.StreamID, false, f.Data())
				r.head(f.StreamID, true, "grpc-status", "0")
			}
		}
	})
	answered := []string{"HEADERS 1 :status=200 content-type=application/grpc", `DATA 1 "\x00\x00\x00\x00\x02hi"`,
		"HEADERS 1 grpc-status=0 end"}
	late := "HEADERS 1 :status=200 content-type=application/grpc grpc-status=4 grpc-message=upstream_timeout content-length=0 end"
	for name, c := range map[string]struct {
		route string
		twice bool // every call is answered
	}{
		"a listed method":                    {"timeout: { attempt: 1s }, retry: { methods: [POST] }", true},
		"a listed method without an attempt": {"timeout: { request: 1s }, retry: { methods: [POST] }", false},
		"a method that is not listed":        {"timeout: { request: 1s }", false},
		"within the deadline of the client":  {"timeout: { attempt: 1s }, retry: { methods: [POST] }", true},
		"after the deadline of the client":   {"timeout: { attempt: 50s }, retry: { methods: [POST] }", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var running atomic.Pointer[lab]
			silent := startRawOrigin(t, func(r *raw, _ int) {
				for r.awaitRequest() != 0 {
					running.Load().outlast(time.Second)
				}
			})
			document := strings.Replace(routed(c.route, silent.addr, quick.addr), "app: {", "app: { protocol: grpc,", 1)
			l := startLab(t, labOptions{}, document)
			running.Store(l)
			failed := 0
			for range 2 {
				r := l.raw()
				if strings.HasPrefix(name, "after") {
					r.call(1, "grpc-timeout", "1S")
				} else if strings.HasPrefix(name, "within") {
					r.call(1, "grpc-timeout", "3000m")
				} else {
					r.call(1)
				}
				first := r.next()
				switch first {
				case late:
					failed++
				case answered[0]:
					r.want(answered[1:]...)
				default:
					t.Fatal(first)
				}
			}
			if c.twice != (failed == 0) {
				t.Errorf("%d of 2 calls failed", failed)
			}
		})
	}
}
