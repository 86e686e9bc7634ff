package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// trace notes what is called in which order.
type trace struct {
	mu    sync.Mutex
	calls []string
}

func (tr *trace) add(format string, a ...any) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.calls = append(tr.calls, fmt.Sprintf(format, a...))
}

func (tr *trace) String() string {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return strings.Join(tr.calls, " ")
}

// filter notes every phase it is called in.
func (tr *trace) filter(name string) l7.Filter {
	return l7.Filter{
		Name:    name,
		Request: func(*l7.Session) (*l7.Response, error) { tr.add("%s.Request", name); return nil, nil },
		RequestBody: func(_ *l7.Session, p []byte, end bool) ([]byte, error) {
			tr.add("%s.RequestBody(%s,%v)", name, p, end)
			return p, nil
		},
		Pick:     func(*l7.Session) (*l7.Backend, error) { tr.add("%s.Pick", name); return nil, nil },
		Upstream: func(*l7.Session, *l7.Request) error { tr.add("%s.Upstream", name); return nil },
		Response: func(*l7.Session, *l7.Response) error { tr.add("%s.Response", name); return nil },
		ResponseBody: func(_ *l7.Session, p []byte, end bool) ([]byte, error) {
			tr.add("%s.ResponseBody(%s,%v)", name, p, end)
			return p, nil
		},
		Fail: func(_ *l7.Session, err error) *l7.Response { tr.add("%s.Fail", name); return nil },
		Log:  func(_ *l7.Session, err error) { tr.add("%s.Log(%v)", name, err != nil) },
	}
}

// routeWithFilters returns a configuration whose route has these filters.
func routeWithFilters(names []string, backends ...string) string {
	var specs []string
	for _, n := range names {
		specs = append(specs, n+": {}")
	}
	return routed("filters: [{"+strings.Join(specs, "}, {")+"}]", backends...)
}

// awaitLog returns the trace after the last Log phase, which runs after the response.
func (tr *trace) awaitLog(l *lab) string {
	for l.proxy.Stats().Requests > 0 {
	}
	runOnLoop(l, func() {})
	return tr.String()
}

const post = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi"

func TestPhasesRunInOrder(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for c.request() != "" {
			c.chunks()
			c.send(ok)
		}
	})
	for _, c := range []struct {
		name   string
		change func(tr *trace, fs map[string]l7.Filter)
		status string
		want   string
	}{
		{"all phases", nil, "200", "a.Request b.Request c.Request a.Pick b.Pick c.Pick a.Upstream b.Upstream c.Upstream " +
			"a.RequestBody(hi,true) b.RequestBody(hi,true) c.RequestBody(hi,true) c.Response b.Response a.Response " +
			"c.ResponseBody(ok,true) b.ResponseBody(ok,true) a.ResponseBody(ok,true) c.Log(false) b.Log(false) a.Log(false)"},
		{"a response of a filter passes only the filters before it", func(tr *trace, fs map[string]l7.Filter) {
			f := fs["b"]
			f.Request = func(*l7.Session) (*l7.Response, error) {
				tr.add("b.responds")
				return &l7.Response{Status: 201, Body: []byte("b")}, nil
			}
			fs["b"] = f
		}, "201", "a.Request b.responds a.Response a.ResponseBody(b,true) b.Log(false) a.Log(false)"},
		{"an error runs the Fail phases before it, and its response the Response phases", func(tr *trace, fs map[string]l7.Filter) {
			f := fs["c"]
			f.Request = func(*l7.Session) (*l7.Response, error) {
				return nil, &l7.Error{Status: 429, Source: l7.FromClient, Reason: lb.RateLimited}
			}
			fs["c"] = f
		}, "429", "a.Request b.Request b.Fail a.Fail b.Response a.Response b.ResponseBody(429 Too Many Requests: rate_limited\n,true) " +
			"a.ResponseBody(429 Too Many Requests: rate_limited\n,true) c.Log(true) b.Log(true) a.Log(true)"},
		{"the first response of a Fail phase is sent", func(tr *trace, fs map[string]l7.Filter) {
			f := fs["c"]
			f.Upstream = func(*l7.Session, *l7.Request) error { return errors.New("no") }
			fs["c"] = f
			f = fs["b"]
			f.Fail = func(*l7.Session, error) *l7.Response {
				tr.add("b.responds")
				return &l7.Response{Status: 418, Body: []byte("tea")}
			}
			fs["b"] = f
		}, "418", "a.Request b.Request c.Request a.Pick b.Pick c.Pick a.Upstream b.Upstream c.Fail b.responds a.Response a.ResponseBody(tea,true) " +
			"c.Log(true) b.Log(true) a.Log(true)"},
		{"an error in a Response phase runs the Fail phases before it", func(tr *trace, fs map[string]l7.Filter) {
			f := fs["b"]
			f.Response = func(*l7.Session, *l7.Response) error { return errors.New("no") }
			fs["b"] = f
		}, "500", "a.Request b.Request c.Request a.Pick b.Pick c.Pick a.Upstream b.Upstream c.Upstream " +
			"a.RequestBody(hi,true) b.RequestBody(hi,true) c.RequestBody(hi,true) c.Response a.Fail a.Response a.ResponseBody(500 Internal Server Error: filter_error\n,true) c.Log(true) b.Log(true) a.Log(true)"},
	} {
		for _, blocking := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, blocking %v", c.name, blocking), func(t *testing.T) {
				tr := new(trace)
				filters := map[string]l7.Filter{}
				for _, name := range []string{"a", "b", "c"} {
					filters[name] = tr.filter(name)
				}
				if c.change != nil {
					c.change(tr, filters)
				}
				for name, f := range filters {
					f.Blocking = blocking
					filters[name] = f
				}
				l := startLab(t, labOptions{filters: filters}, routeWithFilters([]string{"a", "b", "c"}, o.addr))
				// The body is sent after the head has reached the backend, so that the
				// trace is always the same.
				p := l.dial().send(strings.TrimSuffix(post, "hi"))
				for !strings.Contains(tr.String(), "c.Upstream") && !strings.Contains(tr.String(), "Fail") &&
					!strings.Contains(tr.String(), "responds") {
				}
				runOnLoop(l, func() {})
				r := p.send("hi").response()
				if !strings.HasPrefix(r.status, "HTTP/1.1 "+c.status) {
					t.Errorf("got %q, want %s", r.status, c.status)
				}
				if got := tr.awaitLog(l); got != c.want {
					t.Errorf("got  %s\nwant %s", got, c.want)
				}
			})
		}
	}
}

func TestAPanicBecomesA500ThatNamesTheFilter(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	for _, blocking := range []bool{false, true} {
		var failure error
		l := startLab(t, labOptions{filters: map[string]l7.Filter{
			"outer": {Log: func(_ *l7.Session, err error) { failure = err }},
			"bad":   {Blocking: blocking, Request: func(*l7.Session) (*l7.Response, error) { panic("boom") }},
		}}, routeWithFilters([]string{"outer", "bad"}, o.addr))
		c := l.dial()
		for range 2 {
			c.get("/").want(t, "500", "500 Internal Server Error: filter_panic\n")
			runOnLoop(l, func() {
				if failure == nil || !strings.Contains(failure.Error(), "filter bad panicked in Request") {
					t.Errorf("got %v", failure)
				}
			})
		}
		if n := l.count("lbd_filter_panics_total"); n != 2 {
			t.Errorf("%d panics counted, want 2", n)
		}
	}
}

func TestFiltersEditHeadsAndBodies(t *testing.T) {
	t.Parallel()
	heads := make(chan string, 1)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			body, _ := c.chunks()
			heads <- head + "\nbody: " + body
			c.send("HTTP/1.1 200 OK\r\nContent-Length: 5\r\nServer: x\r\n\r\nhello")
		}
	})
	f := l7.Filter{
		RequestBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return bytes.ToUpper(p), nil },
		Upstream:    func(_ *l7.Session, r *l7.Request) error { r.Header.Set("X-A", "1"); r.Target = "/new"; return nil },
		Response: func(_ *l7.Session, r *l7.Response) error {
			r.Header.Del("server")
			r.Header.Add("X-B", "2")
			return nil
		},
		ResponseBody: func(_ *l7.Session, p []byte, end bool) ([]byte, error) { return bytes.Repeat(p, 2), nil },
	}
	c := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, o.addr)).dial()
	for range 2 {
		r := c.send(post).response()
		r.want(t, "200", "hellohello")
		if field(r.head, "server") != "" || field(r.head, "x-b") != "2" {
			t.Errorf("got\n%s", r.head)
		}
		if head := <-heads; !strings.HasPrefix(head, "POST /new ") || field(head, "x-a") != "1" || field(head, "body") != "HI" {
			t.Errorf("the backend got\n%s", head)
		}
	}
}

func TestEachRequestHasItsOwnLocals(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	var count l7.Local[int]
	f := l7.Filter{
		Request: func(s *l7.Session) (*l7.Response, error) { *count.Of(s)++; return nil, nil },
		Response: func(s *l7.Session, r *l7.Response) error {
			r.Header.Add("X-Count", fmt.Sprint(*count.Of(s)))
			return nil
		},
	}
	c := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, o.addr)).dial()
	for range 3 {
		if r := c.get("/"); field(r.head, "x-count") != "1" {
			t.Errorf("got\n%s", r.head)
		}
	}
}

func TestAFilterCanPickTheBackend(t *testing.T) {
	t.Parallel()
	a, b := startOrigin(t, respondWith(ok)), startOrigin(t, respondWith(ok))
	f := l7.Filter{Pick: func(s *l7.Session) (*l7.Backend, error) {
		i := slices.IndexFunc(s.Pool.Backends, func(x *l7.Backend) bool { return x.Address == b.addr })
		return s.Pool.Backends[i], nil
	}}
	c := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, a.addr, b.addr)).dial()
	for range 4 {
		c.get("/").want(t, "200", "ok")
	}
	if a.conns.Load() != 0 {
		t.Error("the other backend got a request")
	}
}

func TestABlockingFilterDoesNotDelayOtherRequests(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	blocked, release := make(chan bool), make(chan bool)
	f := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		if s.Request.Target == "/slow" {
			blocked <- true
			<-release
		}
		return nil, nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, o.addr))
	slow := l.dial().send("POST /slow HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhiGET /next HTTP/1.1\r\nHost: a\r\n\r\n")
	<-blocked
	l.dial().get("/").want(t, "200", "ok")
	close(release)
	slow.response().want(t, "200", "ok")
	slow.response().want(t, "200", "ok")
}

func TestTheContextOfABlockingFilterEndsWithTheClient(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	blocked, gone := make(chan bool), make(chan error, 1)
	f := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		blocked <- true
		<-s.Context().Done()
		gone <- s.Context().Err()
		return nil, nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, o.addr))
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-blocked
	c.Reset() // after a FIN the client may still read
	if err := <-gone; err == nil {
		t.Error("the context has not ended")
	}
	for l.proxy.Stats().Connections > 0 {
	}
}

func TestOnlyTheClientWithAllBlockingPhasesGetsA503(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	var entered sync.WaitGroup
	entered.Add(engine.MaxBlocking)
	release := make(chan bool)
	f := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		if s.Request.Target != "/other" {
			entered.Done()
			<-release
		}
		return nil, nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, "trusted: [127.0.0.1/32]\n"+routeWithFilters([]string{"f"}, o.addr))
	var clients []*peer
	for range engine.MaxBlocking {
		clients = append(clients, l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
	}
	entered.Wait()
	l.dial().get("/").want(t, "503", "503 Service Unavailable: overload\n")
	l.dial().send(requestFor("192.0.2.1", "/other")).response().want(t, "200", "ok")
	close(release)
	for _, c := range clients {
		c.response().want(t, "200", "ok")
	}
}

func TestRoutesRedirectAndRespond(t *testing.T) {
	t.Parallel()
	c := startLab(t, labOptions{}, `
listeners: { web: { bind: "127.0.0.1:1" } }
routes:
  - { match: { path: /old/ }, redirect: { scheme: https, host: b.example } }
  - { match: { path: "=/health" }, respond: { status: 200, body: "fine\n" } }
  - { match: { host: ["*.c.example"], method: [PUT], header: { x-a: "1" }, query: { q: "a b" } }, respond: { status: 202 } }
  - { match: { path: "~^/v[0-9]+/" }, respond: { status: 203 } }
  - { respond: { status: 404, body: "nothing here\n" } }
`).dial()
	r := c.get("/old/x?y")
	r.want(t, "308", "")
	if got := field(r.head, "location"); got != "https://b.example/old/x?y" {
		t.Errorf("got %q", got)
	}
	c.get("/health").want(t, "200", "fine\n")
	c.get("/healthy").want(t, "404", "nothing here\n")
	c.get("/v12/x").want(t, "203", "")
	c.send("PUT /?q=a+b HTTP/1.1\r\nHost: x.y.C.example:80\r\nX-A: 1\r\n\r\n").response().want(t, "202", "")
	c.send("PUT /?q=ab HTTP/1.1\r\nHost: x.y.C.example:80\r\nX-A: 1\r\n\r\n").response().want(t, "404", "nothing here\n")
	c.send("PUT /?q=a+b HTTP/1.1\r\nHost: c.example\r\nX-A: 1\r\n\r\n").response().want(t, "404", "nothing here\n")
}

func TestAnInvalidTargetOfAFilterIsA500(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	f := l7.Filter{Upstream: func(_ *l7.Session, r *l7.Request) error { r.Target = "/ HTTP/1.1\r\nX: y\r\n\r\nGET /b"; return nil }}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, o.addr))
	l.dial().get("/").want(t, "500", "500 Internal Server Error: filter_error\n")
}

func TestPhasesAreTimed(t *testing.T) {
	o := startOrigin(t, respondWith(ok))
	var running atomic.Pointer[lab]
	slow := l7.Filter{Response: func(*l7.Session, *l7.Response) error {
		running.Load().clock.passed.Add(int64(2 * time.Millisecond))
		return nil
	},
		Log: func(*l7.Session, error) {}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"slow": slow}}, routeWithFilters([]string{"slow"}, o.addr))
	running.Store(l)
	c := l.dial()
	for range 2 * telemetry.TimeEvery {
		c.get("/")
	}
	got := map[string]float64{}
	for _, s := range l.proxy.Stats().Samples {
		if strings.HasPrefix(string(s.Name), "lbd_filter_") {
			got[string(s.Name)+" "+strings.Join(s.Labels, " ")] = s.Value
		}
	}
	if n := got["lbd_filter_calls_total filter slow phase response"]; n != 2*telemetry.TimeEvery {
		t.Errorf("%v calls, want %d: %v", n, 2*telemetry.TimeEvery, got)
	}
	if s := got["lbd_filter_seconds_total filter slow phase response"]; s < 2*telemetry.TimeEvery*.002 {
		t.Errorf("%v seconds, want %v at least", s, 2*telemetry.TimeEvery*.002)
	}
	if s := got["lbd_filter_seconds_total filter slow phase log"]; s > .001 {
		t.Errorf("%v seconds of an empty phase", s)
	}
}

// HTTP/1.0 requests need no Host. Their redirect has the address to which the client
// connected.
func TestARedirectForHTTP10HasAHost(t *testing.T) {
	t.Parallel()
	document := "listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes:\n" +
		"  - { match: { path: /secure }, redirect: { scheme: https } }\n  - { redirect: { path: /new } }\n"
	l := startLab(t, labOptions{}, document)
	for path, want := range map[string]string{"/secure": "https://127.0.0.1/secure", "/old": "http://127.0.0.1:1/new"} {
		r := l.dial().send("GET " + path + " HTTP/1.0\r\n\r\n").response()
		if got := field(r.head, "location"); got != want {
			t.Errorf("%s: got %s, want %s", path, got, want)
		}
	}
	res, _ := httpmsg.RedirectResponse(&l7.Session{Request: &l7.Request{Scheme: "http", Target: "/x"}}, &config.Redirect{Scheme: "https"})
	if got := res.Header.Get("location"); got != "/x" {
		t.Errorf("over a Unix socket: got %s", got)
	}
}

// Behind a proxy that terminates TLS, a redirect to https must not match the requests
// that came by https.
func TestARouteDoesNotRedirectARequestToItself(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	c := startLab(t, labOptions{}, "trusted: [127.0.0.0/8]\n"+
		strings.Replace(pool(o.addr), "routes:\n", "routes:\n  - { redirect: { scheme: https } }\n", 1)).dial()
	request := func(proto string) response {
		return c.send("GET /x HTTP/1.1\r\nHost: a.example\r\nX-Forwarded-Proto: " + proto + "\r\n\r\n").response()
	}
	if r := request("http"); field(r.head, "location") != "https://a.example/x" {
		t.Errorf("got %s\n%s", r.status, r.head)
	}
	request("https").want(t, "200", "ok")
}
