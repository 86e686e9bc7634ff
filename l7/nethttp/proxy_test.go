package nethttp_test

import (
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/http/httputil"
	"net/textproto"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/gzhttp"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

// startWithPool runs a handler beside the pool "app". pool and route hold their keys.
func startWithPool(t *testing.T, pool, route string, h http.Handler) *proxytest.Proxy {
	return start(t, `listeners: { web: { bind: "127.0.0.1:1", early_hints: all } }
pools: { app: { `+pool+` } }
routes: [ { filters: [ f0: {} ], `+route+` } ]`, nethttp.Handler(h))
}

func serve(t *testing.T, h http.HandlerFunc) (address string) {
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

func backends(addresses ...string) string {
	return `backends: ["` + strings.Join(addresses, `", "`) + `"]`
}

// misbehave is a backend whose path selects a kind of response.
func misbehave(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	page := strings.Repeat("page ", 20_000)
	switch r.URL.Path {
	case "/page":
		w.Header().Set("Etag", `"1"`)
		http.ServeContent(w, r, "a.txt", time.Time{}, strings.NewReader(page))
	case "/empty":
		w.WriteHeader(204)
	case "/hints":
		w.Header().Set("Link", "</a.css>")
		w.WriteHeader(103)
	case "/trailers":
		w.Header().Set("Trailer", "X-Sum")
		io.WriteString(w, page)
		w.Header().Set("X-Sum", "1")
	case "/short":
		w.Header().Set("Content-Length", "200000")
		io.WriteString(w, page)
	case "/cut":
		io.WriteString(w, page)
		panic(http.ErrAbortHandler)
	case "/dead":
		panic(http.ErrAbortHandler)
	default:
		w.Header()["Set-Cookie"] = []string{"a=1", "b=2"}
		r.Header.Del("X-Forwarded-Host") // lbd adds these, with or without a handler
		r.Header.Del("X-Forwarded-Proto")
		r.Header.Del("Connection")
		fmt.Fprintln(w, r.Method, r.Host, r.RequestURI, r.ContentLength, len(body), r.Header)
	}
}

var middlewares = map[string]func(http.Handler) http.Handler{
	"none":    func(h http.Handler) http.Handler { return h },
	"gzip":    func(h http.Handler) http.Handler { return gzhttp.GzipHandler(h) },
	"timeout": func(h http.Handler) http.Handler { return http.TimeoutHandler(h, patience, "") },
	"strip":   func(h http.Handler) http.Handler { return http.StripPrefix("/", h) },
	"limit":   func(h http.Handler) http.Handler { return http.MaxBytesHandler(h, 10) },
	"recorder": func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			recorded := httptest.NewRecorder()
			h.ServeHTTP(recorded, r)
			maps.Copy(w.Header(), recorded.Header())
			w.WriteHeader(recorded.Code)
			w.Write(recorded.Body.Bytes())
		})
	},
}

// observed reports how each call of h has ended.
func observed(h http.Handler, ends chan<- string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		end := "aborted"
		defer func() { ends <- end }()
		h.ServeHTTP(w, r)
		end = "returned"
	}
}

// startTwins serves a middleware before a Proxy, and before a ReverseProxy on net/http. It returns both addresses.
func startTwins(t *testing.T, wrap func(http.Handler) http.Handler, backend string, ends chan<- string) (ours, theirs string) {
	reference := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: backend})
	return startWithPool(t, backends(backend), "", observed(wrap(nethttp.Proxy("app")), ends)).Addr, serve(t, observed(wrap(reference), ends))
}

type question struct{ method, target, body, field, value string }

// ask returns everything that a client learns.
func (q question) ask(address string) (seen string) {
	ctx := httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{Got1xxResponse: func(code int, h textproto.MIMEHeader) error {
		h.Del("Date")
		seen += fmt.Sprintln(code, h)
		return nil
	}})
	r, _ := http.NewRequestWithContext(ctx, q.method, "http://"+address+q.target, strings.NewReader(q.body))
	r.Host, r.Close = "shop", true
	r.Header.Set("Accept-Encoding", "gzip")
	if q.field == "Transfer-Encoding" {
		r.ContentLength = -1
	} else if q.field != "" {
		r.Header.Set(q.field, q.value)
	}
	res, err := client.Do(r)
	if err != nil {
		return "aborted"
	}
	defer res.Body.Close()
	var plain io.Reader = res.Body
	if res.Header.Get("Content-Encoding") == "gzip" && q.method != "HEAD" {
		if plain, err = gzip.NewReader(res.Body); err != nil {
			return "aborted"
		}
	}
	body, err := io.ReadAll(plain)
	if err != nil {
		return "aborted"
	}
	res.Header.Del("Date")
	return seen + fmt.Sprintf("%s %v %v %d %.300q", res.Status, res.Header, res.Trailer, len(body), body)
}

func TestMiddlewaresGiveTheSameResultsAsBeforeAReverseProxy(t *testing.T) {
	backend := serve(t, misbehave)
	for name, wrap := range middlewares {
		ends := make(chan string, 1)
		ours, theirs := startTwins(t, wrap, backend, ends)
		for _, q := range []question{
			{target: "/a%2Fb?x=1;y=%zz"}, {target: "/", field: "User-Agent"},
			{target: "/page"}, {target: "/page", method: "HEAD"},
			{target: "/page", field: "Range", value: "bytes=1-9"}, {target: "/page", field: "If-None-Match", value: `"1"`},
			{target: "/empty"}, {target: "/hints"}, {target: "/trailers"},
			{method: "POST", target: "/"}, {method: "POST", target: "/", body: "more than ten bytes"},
			{method: "POST", target: "/", body: "chunks", field: "Transfer-Encoding"},
			{target: "/short"}, {target: "/cut"}, {target: "/dead"},
		} {
			got := q.ask(ours) + ", " + receive(t, ends)
			if want := q.ask(theirs) + ", " + receive(t, ends); got != want {
				t.Errorf("%s, %v:\n got %s\nwant %s", name, q, got, want)
			}
		}
	}
}

func TestAClientThatLeavesAbortsMiddlewaresAsAReverseProxyDoes(t *testing.T) {
	ends, released := make(chan string, 1), make(chan bool, 1)
	ours, theirs := startTwins(t, middlewares["gzip"], serve(t, func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, "part")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
		released <- true
	}), ends)
	for _, address := range []string{ours, theirs} {
		res, err := client.Get("http://" + address)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		equal(t, receive(t, ends), "aborted")
		receive(t, released)
	}
}

func TestTheBackendDecidesWhetherAClientSendsItsBody(t *testing.T) {
	p := startWithPool(t, backends(serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/closed" {
			w.WriteHeader(403)
			return
		}
		io.Copy(w, r.Body)
	})), "", nethttp.Proxy("app"))
	const rest = " HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n"
	_, r := dial(t, p, "PUT /closed"+rest)
	equal(t, readHead(t, r).StatusCode, 403)
	c, r := dial(t, p, "PUT /"+rest)
	equal(t, readHead(t, r).StatusCode, 100)
	io.WriteString(c, "ok")
	body, _ := io.ReadAll(readHead(t, r).Body)
	equal(t, string(body), "ok")
}

func TestThePoolRetriesForAProxy(t *testing.T) {
	busy := serve(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(503) })
	p := startWithPool(t, backends("127.0.0.1:2", busy, serve(t, misbehave))+", balance: round_robin",
		"retry: { status: 503 }", nethttp.Proxy("app"))
	for range 3 {
		equal(t, strings.Contains(question{method: "PUT", target: "/", body: "four"}.ask(p.Addr), "PUT shop / 4 4"), true)
	}
}

func TestAPoolsTimeoutReachesTheHandlerAndTheListOfFailures(t *testing.T) {
	silent := serve(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	p := startWithPool(t, backends(silent), "timeout: { request: 1s }", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		nethttp.Proxy("app").ServeHTTP(w, r)
		io.WriteString(w, "sorry")
	}))
	res, body := send(p.URL, nil)
	equal(t, fmt.Sprint(res.StatusCode, body), "504sorry")
	eventually(t, func() bool { return len(p.FailedRequests()) > 0 })
	cause := p.FailedRequests()[0].Cause
	equal(t, fmt.Sprintln(cause.Pool, cause.Backend, cause.Reason), fmt.Sprintln("app", silent, lb.UpstreamTimeout))
}

func TestARequestThatAHandlerCancelsDoesNotTakeTheBlame(t *testing.T) {
	events := make(chan bool, 2)
	slow := serve(t, func(_ http.ResponseWriter, r *http.Request) { events <- true; <-r.Context().Done(); events <- true })
	broken := serve(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	text := fmt.Sprintf("pools: { slow: { %s }, broken: { %s } }\nroutes: [ filters: [ f0: {} ] ]", backends(slow), backends(broken))
	p := start(t, text, handle(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		go nethttp.Proxy("slow").ServeHTTP(httptest.NewRecorder(), r.Clone(ctx))
		<-events
		nethttp.Proxy("broken").ServeHTTP(w, r)
		cancel()
		<-events
	}))
	send(p.URL, nil)
	eventually(t, func() bool { return len(p.FailedRequests()) > 0 })
	equal(t, p.FailedRequests()[0].Cause.Backend, broken)
}

func TestAPoolThatBuffersGivesAProxysUploadALength(t *testing.T) {
	p := startWithPool(t, backends(serve(t, misbehave))+", buffer: true", "", nethttp.Proxy("app"))
	equal(t, strings.Contains(question{"POST", "/", "four", "Transfer-Encoding", ""}.ask(p.Addr), "POST shop / 4 4"), true)
}

func TestAProxyPassesNoFieldOfAClientThatItsBackendTrusts(t *testing.T) {
	backend := serve(t, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Header.Get("Authorization")) })
	p := start(t, "pools: { app: { "+backends(backend)+` } }
routes: [ { match: { path: /private }, filters: [ f0: {} ], pool: app }, { filters: [ f1: {} ] } ]`,
		l7.Filter{Identity: []string{"Authorization"}}, handle(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/own" {
				r.Header.Set("Authorization", "own")
			}
			nethttp.Proxy("app").ServeHTTP(w, r)
		}))
	for path, want := range map[string]string{"/": "", "/own": "own"} {
		res, body := send(p.URL+path, nil, "Authorization", "forged")
		equal(t, fmt.Sprint(res.StatusCode, body), "200"+want)
	}
}

// lastingContext returns a proxy without pools, and a context that has outlasted its handler.
func lastingContext(t *testing.T) (*proxytest.Proxy, context.Context) {
	contexts := make(chan context.Context, 1)
	p := start(t, "", handle(func(_ http.ResponseWriter, r *http.Request) { contexts <- context.WithoutCancel(r.Context()) }))
	send(p.URL, nil)
	return p, receive(t, contexts)
}

func post(ctx context.Context, edit func(*http.Request)) error {
	r, _ := http.NewRequestWithContext(ctx, "POST", "http://shop/", strings.NewReader("four"))
	edit(r)
	res, err := nethttp.Transport("app").RoundTrip(r)
	if err != nil {
		return err
	}
	return res.Body.Close()
}

func TestATransportFindsAPoolThatAppearsLater(t *testing.T) {
	p, ctx := lastingContext(t)
	e, _ := errors.AsType[*l7.Error](post(ctx, func(*http.Request) {}))
	equal(t, e.Reason, lb.NoHealthyBackend)
	p.Configure("routes: [ pool: app ]\npools: { app: { " + backends(serve(t, misbehave)) + " } }")
	equal(t, post(ctx, func(*http.Request) {}), nil)
}

func TestATransportNamesWhatIsWrongWithARequest(t *testing.T) {
	p, ctx := lastingContext(t)
	p.Configure("routes: [ pool: app ]\npools: { app: { " + backends(serve(t, misbehave)) + " } }")
	for want, edit := range map[string]func(*http.Request){
		"ContentLength is 3":    func(r *http.Request) { r.ContentLength = 3 },
		"ContentLength is 5":    func(r *http.Request) { r.ContentLength = 5 },
		"no Body":               func(r *http.Request) { r.Body = nil },
		"Method":                func(r *http.Request) { r.Method = "A B" },
		"Host":                  func(r *http.Request) { r.Host = "a b" },
		"URL":                   func(r *http.Request) { r.URL.RawQuery = "a b" },
		"X-Note":                func(r *http.Request) { r.Header.Set("X-Note", "a\nb") },
		"NewRequestWithContext": func(r *http.Request) { *r = *r.WithContext(t.Context()) },
	} {
		if err := post(ctx, edit); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func TestAHandlersRequestsPreferUntriedBackendsUnlessTheyHaveAKey(t *testing.T) {
	var all []string
	for i := range 4 {
		all = append(all, serve(t, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-Backend", fmt.Sprint(i)) }))
	}
	// The handler asks twice as often as there are backends, and counts the different ones in the first half.
	count := func(w http.ResponseWriter, r *http.Request) {
		seen := map[string]bool{}
		for i := range 2 * len(all) {
			question, _ := http.NewRequestWithContext(r.Context(), "GET", "http://app/", nil)
			res, err := nethttp.Transport("app").RoundTrip(question)
			if err != nil {
				t.Error(err)
				return
			}
			res.Body.Close()
			if i < len(all) {
				seen[res.Header.Get("X-Backend")] = true
			}
		}
		w.Header().Set("X-Count", fmt.Sprint(len(seen)))
	}
	for balance, want := range map[string]string{"random": "4", "least_request": "4", "ewma": "4", "maglev": "1"} {
		p := startWithPool(t, backends(all...)+", balance: "+balance, "", http.HandlerFunc(count))
		for range 5 {
			res, err := http.Get(p.URL)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if got := res.Header.Get("X-Count"); got != want {
				t.Errorf("%s: the requests reached %s backends, want %s", balance, got, want)
			}
		}
	}
}
