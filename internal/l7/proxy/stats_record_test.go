package proxy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/stats"
)

// logLines is an access log that sends its lines to a channel.
type logLines struct{ lines chan map[string]any }

func (l *logLines) Write(p []byte) (int, error) {
	for line := range bytes.Lines(p) {
		m := map[string]any{}
		if err := json.Unmarshal(line, &m); err != nil {
			m["not JSON"] = string(line)
		}
		l.lines <- m
	}
	return len(p), nil
}

// startLog adds an access log to a running proxy, which closes it.
func (l *lab) startLog() *logLines {
	out := &logLines{make(chan map[string]any, 1000)}
	log := telemetry.NewAccessLog(out, len(l.proxy.server.Threads), noLog)
	var set sync.WaitGroup
	set.Add(len(l.proxy.server.Threads))
	l.proxy.engine.Access = log
	l.proxy.server.OnEachThread(func(*server.Thread) { set.Done() })
	set.Wait()
	return out
}

// sumSamples returns the sum of the samples with a name, and with a label value unless
// that is "".
func sumSamples(s stats.Stats, name, value string) (n float64) {
	for _, sample := range s.Samples {
		if string(sample.Name) == name && (value == "" || strings.Contains(strings.Join(sample.Labels, " "), value)) {
			n += sample.Value
		}
	}
	return n
}

func TestEveryRequestIsLoggedAndCounted(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for {
			head := c.request()
			switch {
			case head == "":
				return
			case strings.HasPrefix(head, "GET /die"):
				return
			case strings.HasPrefix(head, "GET /cut"):
				c.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc")
				return
			case strings.HasPrefix(head, "GET /think"):
				c.readAll()
				return
			case strings.HasPrefix(head, "POST"):
				c.body(5)
			}
			c.send(ok)
		}
	})
	dead := closedPort(t)
	document := fmt.Sprintf(`listeners: { web: { bind: "127.0.0.1:1" } }
routes:
  - { match: { host: [a], path: /dead }, pool: dead }
  - { match: { host: [a], path: /say }, respond: { status: 418, body: tea } }
  - { match: { host: [a] }, pool: app }
pools:
  app: { backends: [%q] }
  dead: { backends: [%q] }
`, o.addr, dead)
	l := startLab(t, labOptions{}, document)
	log := l.startLog()
	for _, c := range []struct {
		name, request string
		leave         bool // the client closes the connection before the response
		want          string
	}{
		{name: "a GET", request: "GET /x?y=1 HTTP/1.1\r\nHost: a\r\nX-Request-Id: r\"1\r\n\r\n",
			want: `GET a /x?y=1 HTTP/1.1 200 reason= source= host a app backend attempts=1 in=0 out=2 id=r"1`},
		{name: "a POST", request: "POST /p HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello",
			want: `POST a /p HTTP/1.1 200 reason= source= host a app backend attempts=1 in=5 out=2 id=`},
		{name: "a fixed response", request: "GET /say HTTP/1.1\r\nHost: a\r\n\r\n",
			want: `GET a /say HTTP/1.1 418 reason= source= host a, path /say attempts=0 in=0 out=3 id=`},
		{name: "no route", request: "GET / HTTP/1.1\r\nHost: b\r\n\r\n",
			want: `GET b / HTTP/1.1 404 reason=no_route source=proxy attempts=0 in=0 out=24 id=`},
		{name: "a malformed request", request: "GET /x HTTP/1.1\r\nHost: a\r\nX: \x00\r\n\r\n",
			want: `GET a /x HTTP/1.1 400 reason=bad_request source=client attempts=0 in=0 out=29 id=`},
		{name: "another protocol", request: "hello\r\n\r\n",
			want: `HTTP/1.0 400 reason=bad_request source=client attempts=0 in=0 out=29 id=`},
		{name: "a backend that is down", request: "GET /dead HTTP/1.1\r\nHost: a\r\n\r\n",
			want: `GET a /dead HTTP/1.1 502 reason=connect_failed source=upstream host a, path /dead dead backend attempts=2 in=0 out=32 id=`},
		{name: "a backend that closes the connection", request: "GET /die HTTP/1.1\r\nHost: a\r\n\r\n",
			want: `GET a /die HTTP/1.1 502 reason=upstream_reset source=upstream host a app backend attempts=2 in=0 out=32 id=`},
		{name: "a truncated response", request: "GET /cut HTTP/1.1\r\nHost: a\r\n\r\n",
			want: `GET a /cut HTTP/1.1 200 reason=upstream_reset source=upstream host a app backend attempts=1 in=0 out=3 id=`},
		{name: "a client that closes the connection", request: "GET /think HTTP/1.1\r\nHost: a\r\n\r\n", leave: true,
			want: `GET a /think HTTP/1.1 0 reason=client_abort source=client host a app backend attempts=1 in=0 out=0 id=`},
	} {
		t.Run(c.name, func(t *testing.T) {
			before := l.proxy.Stats()
			p := l.dial()
			p.send(c.request)
			if c.leave {
				p.Reset()
			} else {
				p.response()
				p.Close()
			}
			line := <-log.lines
			if diff := cmp.Diff(c.want, summarizeLine(line, o.addr, dead)); diff != "" {
				t.Errorf("want -, got +\n%s\n%v", diff, line)
			}
			after := l.proxy.Stats()
			if n := sumSamples(after, "lbd_requests_total", "") - sumSamples(before, "lbd_requests_total", ""); n != 1 {
				t.Errorf("counted %v times", n)
			}
			reason, _ := line["reason"].(string)
			if n := sumSamples(after, "lbd_request_failures_total", reason) - sumSamples(before,
				"lbd_request_failures_total", reason); reason != "" && n != 1 {
				t.Errorf("reason %s counted %v times", reason, n)
			}
		})
	}
}

// summarizeLine returns the contents of a log line without times and ports.
func summarizeLine(m map[string]any, origin, dead string) string {
	var words []string
	for _, key := range []string{"method", "host", "path", "protocol", "status"} {
		if m[key] != nil {
			words = append(words, fmt.Sprint(m[key]))
		}
	}
	text := func(key string) string { s, _ := m[key].(string); return s }
	words = append(words, "reason="+text("reason"), "source="+text("source"))
	for _, key := range []string{"route", "pool", "backend"} {
		if s := text(key); s == origin || s == dead {
			words = append(words, "backend")
		} else if s != "" {
			words = append(words, s)
		}
	}
	client, _, err := net.SplitHostPort(text("client"))
	if client != "127.0.0.1" || err != nil || text("listener") != "web" || m["duration"] == nil ||
		len(text("time")) != len("2026-03-01T12:00:00.007Z") {
		words = append(words, "without client, listener, duration or time")
	}
	return strings.Join(words, " ") +
		fmt.Sprintf(" attempts=%v in=%v out=%v id=%s", m["attempts"], m["bytes_in"], m["bytes_out"], text("request_id"))
}

// Behind a trusted proxy the log has the addresses of both the client and the proxy.
func TestTheLogHasTheClientThatATrustedProxyNames(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, "trusted: [127.0.0.0/8]\n"+pool(o.addr))
	log := l.startLog()
	c := l.dial()
	c.send("GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 192.0.2.7\r\n\r\n").response()
	if line := <-log.lines; line["client"] != "192.0.2.7" || line["peer"] != c.LocalAddr().String() {
		t.Errorf("got client %v, peer %v", line["client"], line["peer"])
	}
	c.get("/")
	if line := <-log.lines; line["client"] != c.LocalAddr().String() || line["peer"] != nil {
		t.Errorf("got client %v, peer %v", line["client"], line["peer"])
	}
}

// The HTTP status of a gRPC call is always 200, so logs and metrics need the grpc-status.
func TestFailedGRPCCallsCountAs5xx(t *testing.T) {
	t.Parallel()
	o := startRawOrigin(t, func(r *raw, _ int) {
		for id := r.awaitRequest(); id != 0; id = r.awaitRequest() {
			r.head(id, false, ":status", "200", "content-type", "application/grpc")
			r.head(id, true, "grpc-status", []string{"0", "5", "13"}[id/2%3])
		}
	})
	l := startLab(t, labOptions{}, poolH2("grpc", o.addr))
	log := l.startLog()
	r := l.raw()
	for i, want := range []string{"0", "5", "13"} {
		id := uint32(2*i + 1)
		r.call(id)
		r.want(fmt.Sprintf("HEADERS %d :status=200 content-type=application/grpc", id),
			fmt.Sprintf("HEADERS %d grpc-status=%s end", id, want))
		if line := <-log.lines; line["grpc_status"] != want {
			t.Errorf("got %v, want %s", line["grpc_status"], want)
		}
	}
	if n := l.proxy.count("lbd_requests_total", "listener", "web", "pool", "app", "code_class", "5xx"); n != 1 {
		t.Errorf("%v calls count as failed, want 1", n)
	}
}

func TestTheAccessLogHasTheFieldsOfTheConfiguration(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, `listeners: { web: { bind: "127.0.0.1:1" } }
log: { fields: { a: "{query.a}", b: "{header.b|scheme}", c: "{cookie.c}" } }`)
	log := l.startLog()
	c := l.dial()
	c.send("GET /?a=%22%0A HTTP/1.1\r\nHost: a\r\n\r\n")
	c.head()
	if got := fmt.Sprintf("%q", (<-log.lines)["fields"]); got != `map["a":"\"\n" "b":"http"]` {
		t.Errorf("the fields are %s", got)
	}
}

func TestARouteThatIsLeftOutOfTheLogStillLogsItsFailures(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			switch path := strings.Fields(head)[1]; path {
			case "/cut":
				c.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc")
				return
			default:
				c.send("HTTP/1.1 " + path[1:] + " X\r\nContent-Length: 0\r\n\r\n")
			}
		}
	})
	l := startLab(t, labOptions{}, fmt.Sprintf(`listeners: { web: { bind: "127.0.0.1:1" } }
routes: [{ match: { path: /logged }, respond: {} }, { log: failures, pool: app }]
pools: { app: { backends: [%q] } }
`, o.addr))
	log := l.startLog()
	p := l.dial() // one connection keeps the lines in order
	for _, path := range []string{"/200", "/404", "/302", "/500", "/logged", "/200", "/cut"} {
		p.send("GET " + path + " HTTP/1.1\r\nHost: a\r\n\r\n")
		p.response()
	}
	for _, want := range []string{"/404", "/500", "/logged", "/cut"} {
		if line := <-log.lines; line["path"] != want {
			t.Fatalf("got %v, want the line of %s", line, want)
		}
	}
	if n := sumSamples(l.proxy.Stats(), "lbd_requests_total", ""); n != 7 {
		t.Errorf("counted %v requests, want 7", n)
	}
}

func TestTheLogMasksAClientBehindAProxyInAllFields(t *testing.T) {
	t.Parallel()
	const document = `listeners: { web: { bind: "127.0.0.1:1" } }
trusted: [127.0.0.0/8]
routes: [{ respond: {} }]
log:
  mask_clients: { ipv4: 16 }
  fields: { a: "ip{client}", b: "{header.x-forwarded-for}", c: "{header.x-viewer}", d: "{header.user-agent}", e: "{header.x-real-ip}" }
`
	l := startLab(t, labOptions{}, document)
	log := l.startLog()
	cfg, err := config.Parse([]byte(document), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	l.proxy.engine.Access.Configure(cfg)
	p := l.dial()
	p.send("GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 2001:db8:1:2::7, 192.0.2.77\r\nX-Viewer: 192.0.2.77:4711\r\n" +
		"User-Agent: Chrome/120.0.6.109\r\nX-Real-IP: 198.51.100.9\r\n\r\n")
	p.response()
	line := <-log.lines
	want := map[string]any{
		"a": "ip192.0.0.0", "b": "2001:db8:1::, 192.0.0.0", "c": "192.0.0.0:4711", "d": "Chrome/120.0.6.109", "e": "198.51.0.0",
	}
	if diff := cmp.Diff(want, line["fields"]); diff != "" || line["client"] != "192.0.0.0" {
		t.Errorf("want -, got +\n%s\n%v", diff, line)
	}
}
