package proxy

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

func postAs(user string) string {
	return fmt.Sprintf("POST /%s HTTP/1.1\r\nHost: a\r\nX-User: %[1]s\r\nContent-Length: %d\r\n\r\n%[1]s", user, len(user))
}

func TestAValueThatAFilterKeepsShowsOnlyItsOwnRequest(t *testing.T) {
	t.Parallel()
	for _, blocking := range []bool{false, true} {
		var user l7.Local[string]
		kept := make(chan func() any, 100)
		keep := func(s *l7.Session, read func() any) {
			if *user.Of(s) == "alice" {
				kept <- read
			}
		}
		f := inPhase("Request", func(s *l7.Session) {
			local, h := user.Of(s), s.Request.Header
			*local = h.Get("x-user")
			body, _ := s.Body()
			keep(s, func() any { return *local })
			keep(s, func() any { return h })
			keep(s, func() any { return body })
			keep(s, func() any { useWholeSession(s); return s.Request.Target })
		})
		f.Upstream = func(s *l7.Session, r *l7.Request) error { keep(s, func() any { return r.Header }); return nil }
		f.ResponseBody = func(s *l7.Session, p []byte, _ bool) ([]byte, error) {
			if len(p) > 0 {
				keep(s, func() any { return p[:cap(p)] })
			}
			return p, nil
		}
		f.Blocking, f.ReadBody = blocking, 100
		l := startLab(t, withF(f), routed("filters: [f]", startBackend(t, echoWholeBody)))
		c := l.dial()
		c.send(postAs("alice")).response().want(t, "200", "alice")
		for range 20 { // in tests, the free lists delay the reuse of memory
			c.send(postAs("bobby")).response().want(t, "200", "bobby")
		}
		l.waiting(0)
		for i := range 6 {
			if got := fmt.Sprintf("%q", (<-kept)()); !strings.Contains(got, "alice") || strings.Contains(got, "bobby") {
				t.Errorf("Blocking is %v, and value %d has become %s", blocking, i, got)
			}
		}
	}
}

func TestOtherFiltersCannotChangeWhatAFilterSupplies(t *testing.T) {
	t.Parallel()
	newPage := func() *l7.Response {
		return &l7.Response{Status: 403, Header: l7.Header{{Name: "X-User", Value: "none"}}, Body: []byte("for nobody")}
	}
	page := newPage()
	denied := &l7.Error{Status: 403, Reason: lb.AccessDenied, Header: page.Header}
	edits := inPhase("Response", func(s *l7.Session) {
		s.Response.Header.Set("X-User", "alice")
		copy(s.Response.Body, "FOR")
	})
	edits.ResponseBody = func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return append(p[:0], "alice"...), nil }
	edits.Fail = func(_ *l7.Session, err error) *l7.Response {
		if e, _ := errors.AsType[*l7.Error](err); errors.Is(err, denied) {
			e.Status, e.Header[0].Value = 401, "alice"
		}
		return nil
	}
	backend := startOrigin(t, respondWith(ok)).addr
	for i, c := range []struct {
		f      l7.Filter
		status string
	}{
		{l7.Filter{Request: func(*l7.Session) (*l7.Response, error) { return page, nil }}, "403"},
		{l7.Filter{Request: func(*l7.Session) (*l7.Response, error) { return nil, denied }}, "401"},
		{l7.Filter{ResponseBody: func(*l7.Session, []byte, bool) ([]byte, error) { return page.Body, nil }}, "200"},
		{inPhase("Response", func(s *l7.Session) { s.Response = page }), "403"},
		{inPhase("Response", func(s *l7.Session) { *s.Response = *page }), "403"},
	} {
		for _, c.f.Blocking = range []bool{false, true} {
			l := startLab(t, labOptions{filters: map[string]l7.Filter{"edits": edits, "f": c.f}}, routed("filters: [edits, f]", backend))
			l.dial().get("/").want(t, c.status, "alice")
			l.waiting(0)
			if !reflect.DeepEqual(page, newPage()) || denied.Status != 403 {
				t.Fatalf("filter %d: its values have become %+v and %+v", i, *page, *denied)
			}
		}
	}
}

func TestAnImpossibleHeadFailsOnlyItsRequest(t *testing.T) {
	t.Parallel()
	backend := startOrigin(t, respondWith(ok)).addr
	for _, f := range []l7.Filter{
		inPhase("Request", func(s *l7.Session) { s.Request = nil }),
		inPhase("Request", func(s *l7.Session) { s.Request.Listener = "other" }),
		inPhase("Response", func(s *l7.Session) { s.Response = nil }),
		inPhase("Response", func(s *l7.Session) { s.Response.Status = -1 }),
		inPhase("Response", func(s *l7.Session) { s.Response.Status = 101 }),
		{Request: func(*l7.Session) (*l7.Response, error) { return &l7.Response{Status: 1000}, nil }},
		{Request: func(*l7.Session) (*l7.Response, error) { return nil, &l7.Error{Status: 100} }},
		{
			Pick: func(*l7.Session) (*l7.Backend, error) { return nil, &l7.Error{Status: 403} },
			Fail: func(*l7.Session, error) *l7.Response { return &l7.Response{Status: 7} },
		},
	} {
		for _, f.Blocking = range []bool{false, true} {
			c := startLab(t, withF(f), routed("filters: [f]", backend)).dial()
			for range 2 {
				c.get("/").want(t, "500", "500 Internal Server Error: filter_error\n")
			}
		}
	}
}

func TestANewRequestKeepsItsListenerAndClient(t *testing.T) {
	t.Parallel()
	f := inPhase("Request", func(s *l7.Session) { s.Request = &l7.Request{Method: "GET", Host: "a", Target: "/new"} })
	f.Response = func(s *l7.Session, r *l7.Response) error {
		r.Body = fmt.Appendln(nil, s.Request.Listener, s.Client(), s.Request.Version, s.Request.Target)
		return nil
	}
	backend := startOrigin(t, respondWith("HTTP/1.1 103 Early Hints\r\n\r\n"+ok)).addr // the listener decides about hints
	startLab(t, withF(f), routed("filters: [f]", backend)).dial().get("/").want(t, "200", "web 127.0.0.1 HTTP/1.1 /new\n")
}

func TestAnErrorThatWrapsItselfFailsOnlyItsRequest(t *testing.T) {
	t.Parallel()
	for _, wrap := range []func(error) error{
		func(err error) error { return fmt.Errorf("tenant a: %w", err) },
		func(err error) error { return errors.Join(errors.New("tenant a"), err) },
	} {
		logged := make(chan string, 1)
		f := l7.Filter{
			Pick: func(*l7.Session) (*l7.Backend, error) { return nil, &l7.Error{Status: 403, Reason: lb.AccessDenied} },
			Fail: func(_ *l7.Session, err error) *l7.Response { err.(*l7.Error).Err = wrap(err); return nil },
			Log:  func(_ *l7.Session, err error) { logged <- err.Error() },
		}
		startLab(t, withF(f), routed("filters: [f]", closedPort(t))).dial().get("/").want(t, "403", "403 Forbidden: access_denied\n")
		if got := <-logged; !strings.Contains(got, "wraps itself") {
			t.Errorf("the Log phase saw %q", got)
		}
	}
}

func TestAFolderDoesNotTakeAProgramsFilterForTheStockRewrite(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/index.html", []byte("page"), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, phase := range []string{"Upstream", "Response"} {
		f := inPhase(phase, func(*l7.Session) { t.Error("the filter ran for a request of another route") })
		f.Name, f.RewritesPath = "rewrite", true
		l := startLab(t, withF(f), fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [{ match: { path: =/index.html }, filters: [f], files: %s }, { files: %[1]s }]
`, dir))
		l.dial().get("/").want(t, "403", "403 Forbidden: access_denied\n")
	}
}

func TestAFiltersMalformedFieldsDoNotReachAnHTTP2Backend(t *testing.T) {
	t.Parallel()
	f := inPhase("Request", func(s *l7.Session) {
		s.Request.Header.Add("", "a")
		s.Request.Header.Add(":path", "/b")
		s.Request.Header.Add("X-User", "alice\r\nsmith\n")
	})
	backend := startDualBackend(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Proto, r.Header["X-User"]) })
	l := startLab(t, withF(f), fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [{ filters: [f], pool: app }]
pools: { app: { backends: [%q], protocol: http2 } }
`, backend.Listener.Addr()))
	l.dial().get("/").want(t, "200", "HTTP/2.0[alice  smith]")
}

// Another proxy may send the requests of several clients on one connection, and would give a stray body to the next one.
func TestAFilterCannotChangeWhetherTheClientExpectsABody(t *testing.T) {
	t.Parallel()
	f := inPhase("Request", func(s *l7.Session) { s.Request.Method = s.Request.Query() })
	l := startLab(t, withF(f), routed("filters: [f]", startBackend(t, echoRequestURI)))
	for request, end := range map[string]string{"HEAD /?GET": "\r\n\r\n", "GET /?HEAD": "filter_error\n", "GET /?DELETE": "/?DELETE"} {
		if got := l.dial().send(request + " HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").readAll(); !strings.HasSuffix(got, end) {
			t.Errorf("%s got %q", request, got)
		}
	}
}

func TestAResponseThatAFilterKeepsLacksTheEditsOfLaterFilters(t *testing.T) {
	t.Parallel()
	var kept atomic.Pointer[l7.Response]
	remembers := inPhase("Response", func(s *l7.Session) { kept.Store(s.Response) })
	remembers.Request = func(*l7.Session) (*l7.Response, error) { return kept.Load(), nil }
	greets := inPhase("Response", func(s *l7.Session) {
		s.Response.Header.Add("Set-Cookie", s.Request.Query())
		copy(s.Response.Body, s.Request.Query())
	})
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"greets": greets, "remembers": remembers}}, `
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [{ filters: [greets, remembers], respond: { body: "_____" } }]
`)
	l.dial().get("/?alice").want(t, "200", "alice")
	got := l.dial().send("GET /?bob HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").readAll()
	if strings.Contains(got, "alice") || !strings.HasSuffix(got, "bob__") {
		t.Errorf("the second client got %q", got)
	}
}

func TestAFiltersMalformedRequestLineReachesNoBackend(t *testing.T) {
	t.Parallel()
	backend := startOrigin(t, respondWith(ok)).addr
	for name, edit := range map[string]func(*l7.Request){
		"target":     func(r *l7.Request) { r.Target = "/?a HTTP/1.1\r\nX-Rest:" },
		"method":     func(r *l7.Request) { r.Method = "(GET)" },
		"CONNECT":    func(r *l7.Request) { r.Method = "CONNECT" },
		"host":       func(r *l7.Request) { r.Host = "a\n" },
		"host field": func(r *l7.Request) { r.Header.Set("Host", "a b") },
	} {
		for filters, f := range map[string]l7.Filter{
			"[f, cache]": inPhase("Request", func(s *l7.Session) { edit(s.Request) }),
			"[f]":        {Upstream: func(_ *l7.Session, r *l7.Request) error { edit(r); return nil }},
		} {
			t.Run(name+filters, func(t *testing.T) {
				l := startLab(t, withF(f), routed("filters: "+filters, backend))
				l.dial().get("/").want(t, "500", "500 Internal Server Error: filter_error\n")
			})
		}
	}
}

// startPair returns a lab whose two filters come before a response of five underscores.
func startPair(t *testing.T, first, second l7.Filter) *lab {
	return startLab(t, labOptions{filters: map[string]l7.Filter{"first": first, "second": second}}, `
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [{ filters: [first, second], respond: { body: "_____" } }]
`)
}

func TestAPieceThatAFilterKeepsLacksTheEditsOfLaterFilters(t *testing.T) {
	t.Parallel()
	var kept atomic.Pointer[l7.Response]
	remembers := l7.Filter{
		Request: func(*l7.Session) (*l7.Response, error) { return kept.Load(), nil },
		ResponseBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) {
			kept.Store(&l7.Response{Body: p})
			return p, nil
		},
	}
	greets := l7.Filter{ResponseBody: func(s *l7.Session, p []byte, _ bool) ([]byte, error) {
		copy(p, s.Request.Query())
		return p, nil
	}}
	l := startPair(t, greets, remembers)
	l.dial().get("/?alice").want(t, "200", "alice")
	l.dial().get("/?bob").want(t, "200", "bob__")
}

func TestOnlyAResponsePhaseGetsACopyOfAGeneratedBody(t *testing.T) {
	t.Parallel()
	seen := make(chan string, 3)
	note := func(s *l7.Session) { seen <- string(s.Response.Body) }
	later := inPhase("ResponseBody", note)
	later.Log = func(s *l7.Session, _ error) { note(s) }
	startPair(t, later, inPhase("Response", note)).dial().get("/").want(t, "200", "_____")
	if got := [3]string{<-seen, <-seen, <-seen}; got != [3]string{"_____"} {
		t.Errorf("Response, ResponseBody and Log saw %q", got)
	}
}

func TestAHeadThatAFilterKeepsLacksTheEditsOfLaterFilters(t *testing.T) {
	t.Parallel()
	kept := make(chan *l7.Header, 3)
	keeps := inPhase("Request", func(s *l7.Session) { kept <- &s.Request.Header })
	keeps.Upstream = func(_ *l7.Session, r *l7.Request) error { kept <- &r.Header; return nil }
	keeps.Response = func(_ *l7.Session, r *l7.Response) error { kept <- &r.Header; return nil }
	edits := inPhase("ResponseBody", func(s *l7.Session) { s.Response.Header.Set("X-Secret", "2") })
	edits.Request = func(s *l7.Session) (*l7.Response, error) { s.Request.Header.Set("X-Secret", "0"); return nil, nil }
	edits.Upstream = func(_ *l7.Session, r *l7.Request) error { r.Header.Set("X-Secret", "1"); return nil }
	options := labOptions{filters: map[string]l7.Filter{"keeps": keeps, "edits": edits}}
	l := startLab(t, options, routed("filters: [keeps, edits]", startBackend(t, echoRequestURI)))
	l.dial().get("/").want(t, "200", "/")
	l.waiting(0)
	for i := range cap(kept) {
		if h := <-kept; h.Get("x-secret") == fmt.Sprint(i) {
			t.Errorf("head %d has become %q", i, *h)
		}
	}
}

func TestTheCopiesInACacheFetchCountForItsClient(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	entered, released := make(chan struct{}), make(chan struct{})
	defer close(released)
	waits := inPhase("Response", func(*l7.Session) { close(entered); <-released })
	waits.Blocking = true
	fills := inPhase("Response", func(s *l7.Session) { s.Response.Body = make([]byte, size) })
	options := withF(waits)
	options.filters["fills"] = fills
	l := startLab(t, options, routed("filters: [cache, f, fills]", startOrigin(t, respondWith(ok)).addr))
	l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-entered
	if n := l.chargedBytes(); n < size {
		t.Errorf("the client is charged %d bytes", n)
	}
}
