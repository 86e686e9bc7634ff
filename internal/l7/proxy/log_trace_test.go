package proxy

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

const (
	someTrace   = "0af7651916cd43dd8448eb211c80319c"
	someSpan    = "b7ad6b7169203331"
	someContext = someTrace + "-" + someSpan
)

type receivedSpan struct {
	TraceID, SpanID, ParentSpanID, Name string
	Start                               int64 `json:"startTimeUnixNano,string"`
	End                                 int64 `json:"endTimeUnixNano,string"`
	Kind                                int
	Status                              struct{ Code int }
	Attributes                          []struct {
		Key   string
		Value struct{ StringValue, IntValue string }
	}
}

func (s receivedSpan) attribute(key string) string {
	for _, a := range s.Attributes {
		if a.Key == key {
			return a.Value.StringValue + a.Value.IntValue
		}
	}
	return ""
}

// tracedLab is a proxy with tracing, and the spans that it reports.
type tracedLab struct {
	*lab
	spans chan receivedSpan
}

func startTraced(t *testing.T, o labOptions, settings, document string) tracedLab {
	spans := make(chan receivedSpan, 16)
	o.span = func(text []byte) {
		var s receivedSpan
		if err := json.Unmarshal(text, &s); err != nil || s.End < s.Start || time.Since(time.Unix(0, s.Start)).Abs() > time.Hour {
			t.Errorf("%s: %v", text, err)
		}
		spans <- s
	}
	return tracedLab{startLab(t, o, `trace: { to: "http://collector", `+settings+" }\n"+document), spans}
}

// trace waits for a server span and its children.
func (l tracedLab) trace(children int) (server receivedSpan, attempts []receivedSpan) {
	l.t.Helper()
	for range 1 + children {
		select {
		case s := <-l.spans:
			if s.Kind == 2 {
				server = s
			} else {
				attempts = append(attempts, s)
			}
		case <-time.After(patience):
			l.t.Fatalf("got only %+v and %+v", server, attempts)
		}
	}
	for _, a := range attempts {
		if a.TraceID != server.TraceID || a.ParentSpanID != server.SpanID || a.Kind != 3 {
			l.t.Fatalf("%+v is no attempt of %+v", a, server)
		}
	}
	return server, attempts
}

// echoTrace responds with the trace context of each request.
func echoTrace(c *peer) {
	for head := c.request(); head != ""; head = c.request() {
		c.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\nCache-Control: max-age=600\r\nParent: " +
			field(head, "traceparent") + "\r\nState: " + field(head, "tracestate") + "\r\n\r\n")
	}
}

func TestTheBackendContinuesTheSpanOfTheAttempt(t *testing.T) {
	t.Parallel()
	backend := startOrigin(t, echoTrace).addr
	l := startTraced(t, labOptions{}, "share: 0%", routed("match: { path: /a/ }", backend))
	res := l.dial().send("GET /a/b?secret HTTP/1.1\r\nHost: shop:81\r\nUser-Agent: \"x\"\r\nTraceparent: 00-" +
		someContext + "-01\r\n\r\n").response()
	server, attempts := l.trace(1)
	if got := field(res.head, "parent"); got != "00-"+someTrace+"-"+attempts[0].SpanID+"-01" {
		t.Errorf("the backend got %s in %+v", got, attempts[0])
	}
	if server.TraceID != someTrace || server.ParentSpanID != someSpan || server.Name != "GET /a/" || server.Status.Code != 0 {
		t.Errorf("got %+v", server)
	}
	for key, want := range map[string]string{"url.path": "/a/b", "server.address": "shop", "client.address": "127.0.0.1",
		"user_agent.original": `"x"`, "http.response.status_code": "200", "network.protocol.version": "1.1"} {
		if got := server.attribute(key); got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}
	if a := attempts[0]; a.attribute("server.address")+":"+a.attribute("server.port") != backend ||
		a.attribute("http.response.status_code") != "200" {
		t.Errorf("got %+v", a)
	}
}

func TestOnlyValidAndPermittedTracesAreContinued(t *testing.T) {
	t.Parallel()
	backend := startOrigin(t, echoTrace).addr
	l := startLab(t, labOptions{}, pool(backend))
	client := l.dial()
	const valid = "00-" + someContext + "-01"
	for _, c := range []struct {
		keep, trusted, value string
		flags                string // that the backend gets; "": a new trace begins
	}{
		{"always", "", valid, "01"},
		{"always", "", "00-" + someContext + "-00", "00"},
		{"always", "", "00-" + someContext + "-03", "01"},
		{"always", "", "00-" + someContext + "-02", "00"},
		{"always", "", "01-" + someContext + "-01-more", "01"},
		{"always", "", "01-" + someContext + "-01more", ""},
		{"always", "", "ff-" + someContext + "-01", ""},
		{"always", "", valid + "-more", ""},
		{"always", "", valid[:54], ""},
		{"always", "", strings.ToUpper(valid), ""},
		{"always", "", "00-" + someTrace + "-0000000000000000-01", ""},
		{"always", "", "00-" + strings.Repeat("0", 32) + "-" + someSpan + "-01", ""},
		{"always", "", valid + "\r\ntraceparent: " + valid, ""},
		{"trusted", "", valid, ""},
		{"trusted", "127.0.0.0/8", valid, "01"},
		{"never", "127.0.0.0/8", valid, ""},
	} {
		l.configure(`trace: { to: "http://collector", share: 0%, keep: ` + c.keep + " }\ntrusted: [" + c.trusted + "]\n" + pool(backend))
		head := client.send("GET / HTTP/1.1\r\nHost: a\r\ntracestate: a=b\r\ntraceparent: " + c.value + "\r\n\r\n").response().head
		got, state := strings.Split(field(head, "parent"), "-"), field(head, "state")
		continued := got[1] == someTrace && got[3] == c.flags && state == "a=b"
		begun := got[1] != someTrace && got[3] == "00" && state == ""
		if got[0] != "00" || got[2] == someSpan || continued != (c.flags != "") || begun != (c.flags == "") {
			t.Errorf("%+v: the backend got %s and %q", c, got, state)
		}
	}
}

func TestEachFailedAttemptHasASpanWithItsReason(t *testing.T) {
	t.Parallel()
	l := startTraced(t, labOptions{}, "share: 100%", routed("retry: { attempts: 2 }", "127.0.0.1:2"))
	l.dial().send("BREW / HTTP/1.1\r\nHost: a\r\n\r\n").response()
	server, attempts := l.trace(2)
	for _, s := range append(attempts, server) {
		if s.Status.Code != 2 || s.attribute("error.type") != "connect_failed" || s.Name != "HTTP" {
			t.Errorf("got %+v", s)
		}
	}
	if server.ParentSpanID != "" || attempts[0].SpanID == attempts[1].SpanID || attempts[1].attribute("http.request.resend_count") != "1" {
		t.Errorf("got %+v and %+v", server, attempts)
	}
}

func TestSubrequestsCopiesAndFetchesBelongToTheTraceOfTheirRequest(t *testing.T) {
	t.Parallel()
	filters := map[string]l7.Filter{
		"gateway": stock.Extend(l7.Filter{}, stock.Extras{
			Subrequest: func(s *l7.Session) (*stock.Subrequest, error) {
				stock.Of(s).Mirror(s.PoolNamed("app"))
				return &stock.Subrequest{Pool: s.PoolNamed("app"), Request: httpmsg.CloneRequest(s.Request)}, nil
			},
			Answer: func(*l7.Session, *l7.Response) (*l7.Response, error) { return nil, nil },
		}),
		"cache": stock.Extend(l7.Filter{}, stock.Extras{Cache: &stock.CacheSettings{MaxObject: 1 << 20}}),
	}
	l := startTraced(t, labOptions{filters: filters}, "share: 100%",
		"cache: { memory: 32MiB }\n"+routed("filters: [gateway, cache]", startOrigin(t, echoTrace).addr))
	for _, c := range []struct {
		result   string
		attempts int
	}{{"miss", 3}, {"hit", 1}} {
		l.dial().get("/")
		if server, _ := l.trace(c.attempts); server.attribute("lbd.cache") != c.result {
			t.Errorf("got %+v, want a %s", server, c.result)
		}
	}
}

func TestTracingSamplesItsShareAndAllocatesNothing(t *testing.T) {
	testenv.SkipIfShort(t)
	spans := make(chan struct{}, 5000)
	once := warmClient(t, labOptions{span: func([]byte) { spans <- struct{}{} }},
		func(a string) string { return "trace: { to: \"http://collector\", share: 75% }\n" + pool(a) }, browserRequest, kilobyte)
	if n := allocationsPerRun(1, func() {
		for range 950 {
			once()
		}
	}); n > 100 {
		t.Errorf("%v allocations in 950 requests", n)
	}
	if n := len(spans) / 2; n < 1350 || n > 1650 { // 7 standard deviations
		t.Errorf("%d of 2000 requests are sampled, want 1500", n)
	}
}
