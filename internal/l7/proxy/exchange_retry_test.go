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

// respondAfter returns a backend that responds "late" after some time, or never with
// noResponse. It counts the requests that it has read completely.
func respondAfter(after time.Duration, requests *atomic.Int64) func(*peer) {
	return func(c *peer) {
		for {
			head := c.request()
			if head == "" {
				return
			}
			n := 0
			fmt.Sscan(field(head, "content-length"), &n)
			c.body(n)
			requests.Add(1)
			if strings.Contains(head, "/hint") {
				c.send("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n")
			}
			if after == noResponse {
				c.readAll()
				return
			}
			time.Sleep(after)
			c.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nlate")
		}
	}
}

const noResponse = -1

func TestALateResponseIsRetriedAtAnotherBackend(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "it waits for timers")
	small, big := strings.Repeat("x", 60<<10), strings.Repeat("x", 65<<10)
	with := func(method, body string) string {
		return fmt.Sprintf("%s / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", method, len(body), body)
	}
	const get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	for _, c := range []struct {
		name, route, request string
		after                time.Duration // the slow one answers
		want                 string        // the responses to two requests; the slow one has its turn among them
	}{
		{"GET", "timeout: { request: 300ms }", get, noResponse, "200 GET / HTTP/1.1|, 200 GET / HTTP/1.1|"},
		{"DELETE", "timeout: { request: 300ms }", "DELETE / HTTP/1.1\r\nHost: a\r\n\r\n", noResponse,
			"200 DELETE / HTTP/1.1|, 200 DELETE / HTTP/1.1|"},
		{"PUT with a buffered body", "timeout: { request: 300ms }", with("PUT", small), noResponse, "200 PUT / HTTP/1.1|" +
			small + ", 200 PUT / HTTP/1.1|" + small},
		{"PUT with a body that is too large to buffer", "timeout: { request: 300ms }", with("PUT", big), noResponse, "200, 504"},
		{"POST", "timeout: { request: 300ms }", with("POST", "ab"), noResponse, "200, 504"},
		{"POST with retry.methods", "timeout: { request: 300ms }, retry: { methods: [POST] }", with("POST", "ab"),
			noResponse, "200 POST / HTTP/1.1|ab, 200 POST / HTTP/1.1|ab"},
		{"GET without retry.methods", "timeout: { request: 300ms }, retry: { methods: [POST] }", get, noResponse, "200, 504"},
		{"a single attempt", "timeout: { request: 300ms }, retry: { attempts: 1 }", get, noResponse, "200, 504"},
		{"retry.on without timeout", "timeout: { request: 300ms }, retry: { on: [connect, reset, refused] }", get, noResponse, "200, 504"},
		{"timeout.attempt", "timeout: { attempt: 300ms, request: 10s }", get, noResponse, "200 GET / HTTP/1.1|, 200 GET / HTTP/1.1|"},
		{"POST that cannot be repeated has the full time", "timeout: { attempt: 20ms, request: 10s }",
			with("POST", "ab"), 200 * time.Millisecond, "200 POST / HTTP/1.1|ab, 200 late"},
		{"after an interim response", "timeout: { request: 300ms }", "GET /hint HTTP/1.1\r\nHost: a\r\n\r\n", noResponse, "103, 200"},
		{"timeout.total", "timeout: { request: 10s, total: 300ms }", get, noResponse, "200, 504"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			var requests atomic.Int64
			slow, quick := startOrigin(t, respondAfter(c.after, &requests)), startOrigin(t, echo)
			l := startLab(t, labOptions{}, listening("early_hints: all", routed(c.route, slow.addr, quick.addr)))
			var got []string
			for range 2 {
				p := l.dial()
				go p.send(c.request)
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
			if requests.Load() == 0 {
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
	testenv.SkipIfShort(t)
	useRealClock(t, "it waits for timers")
	for name, c := range map[string]struct {
		route    string
		backends int
		requests int64
	}{
		"a single backend": {"timeout: { attempt: 100ms, request: 10s }", 1, 1},
		"two backends":     {"timeout: { attempt: 100ms, request: 10s }", 2, 2},
		"three backends":   {"timeout: { attempt: 100ms, request: 10s }", 3, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var requests atomic.Int64
			var backends []string
			for range c.backends {
				backends = append(backends, startOrigin(t, respondAfter(400*time.Millisecond, &requests)).addr)
			}
			l := startLab(t, labOptions{}, routed(c.route, backends...))
			l.dial().get("/").want(t, "200", "late")
			if requests.Load() != c.requests {
				t.Errorf("the backends got %d requests, want %d", requests.Load(), c.requests)
			}
		})
	}
}

// Without a retry budget the attempt must not end earlier. Otherwise slow backends would
// become failing ones.
func TestALateResponseIsAwaitedWithoutARetryBudget(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "it waits for timers")
	var requests atomic.Int64
	a, b := startOrigin(t, respondAfter(150*time.Millisecond, &requests)), startOrigin(t, respondAfter(150*time.Millisecond, &requests))
	l := startLab(t, labOptions{}, routed("timeout: { attempt: 10ms, request: 10s }, retry: { budget: 0% }", a.addr, b.addr))
	c := l.dial()
	for range 2 { // a window of the budget may end during one of the rounds
		before := l.count("lbd_retries_total")
		for range 14 {
			c.get("/").want(t, "200", "late")
		}
		if n := l.count("lbd_retries_total") - before; n <= 10 {
			return
		}
	}
	t.Error("more than 10 retries in 10 s")
}

func TestGRPCCallsAreRetriedIfTheirMethodIsListed(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "it waits for timers")
	silent := startRawOrigin(t, func(r *raw, _ int) {
		for r.awaitRequest() != 0 {
		}
	})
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
		"a listed method":                   {"timeout: { request: 1s }, retry: { methods: [POST] }", true},
		"a method that is not listed":       {"timeout: { request: 1s }", false},
		"within the deadline of the client": {"timeout: { attempt: 1s }, retry: { methods: [POST] }", true},
		"after the deadline of the client":  {"timeout: { attempt: 50s }, retry: { methods: [POST] }", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			document := strings.Replace(routed(c.route, silent.addr, quick.addr), "app: {", "app: { protocol: grpc,", 1)
			l := startLab(t, labOptions{}, document)
			failed := 0
			for range 2 {
				r := l.raw()
				if strings.Contains(name, "deadline") {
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
