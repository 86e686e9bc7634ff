package filter

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// Clients would get stored responses without passing these filters.
func TestFiltersThatRejectClientsMustBeBeforeTheCache(t *testing.T) {
	document := `listeners: { web: { bind: "127.0.0.1:1" } }
routes:
  - filters:
      - cache
      - access: { deny: ["203.0.113.0/24"] }
      - basic_auth: { users: { a: "$2a$10$lRdqiRf8FTzstQoi1HPwI.MB5HcDo8iKXl6/qB8z9HSi2YxaifSOa" } }
      - rate_limit: { per_second: 5 }
    pool: app
pools: { app: { backends: ["127.0.0.1:2"] } }
`
	_, err := config.Parse([]byte(document), config.Options{Filters: Check()})
	var all config.Errors
	if !errors.As(err, &all) {
		t.Fatal(err)
	}
	var lines []int
	for _, e := range all {
		lines = append(lines, e.Line)
	}
	if diff := cmp.Diff([]int{5, 6}, lines); diff != "" {
		t.Errorf("lines of errors: want -, got +\n%s\n%v", diff, err)
	}
}

// After the cache, compress runs once for each encoding.
func TestCompressedResponsesAreStored(t *testing.T) {
	var asked atomic.Int64
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		asked.Add(1)
		w.Header().Set("Cache-Control", "max-age=60")
		w.Header().Set("Content-Type", "text/plain")
		w.Write([]byte(strings.Repeat("compressible ", 1000)))
	}))
	defer backend.Close()
	p := proxytest.Start(t, All, `cache: { memory: 64MiB }
routes: [ { filters: [ cache, compress ], pool: app } ]
pools: { app: { backends: ["`+strings.TrimPrefix(backend.URL, "http://")+`"] } }`)
	for _, encoding := range []string{"gzip", "identity", "gzip", "identity"} {
		req, _ := http.NewRequest("GET", p.URL, nil)
		req.Header.Set("Accept-Encoding", encoding)
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if got := res.Header.Get("Content-Encoding"); got != strings.TrimPrefix(encoding, "identity") {
			t.Errorf("Accept-Encoding %s: got %q", encoding, got)
		}
	}
	if asked.Load() != 2 {
		t.Errorf("the backend got %d requests, want one for each encoding", asked.Load())
	}
}

// The gateway and the backend both read the session from a cookie.
func TestResponsesBehindForwardAuthAreNotShared(t *testing.T) {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=60")
		w.Header().Set("X-For", r.Header.Get("Cookie"))
	}))
	defer backend.Close()
	p := proxytest.Start(t, All, `cache: { memory: 64MiB }
routes: [ { filters: [ forward_auth: { pool: app, path: /check }, cache ], pool: app } ]
pools: { app: { backends: ["`+strings.TrimPrefix(backend.URL, "http://")+`"] } }`)
	for _, cookie := range []string{"user=alice", "user=bob"} {
		req, _ := http.NewRequest("GET", p.URL, nil)
		req.Header.Set("Cookie", cookie)
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if got := res.Header.Get("X-For"); got != cookie {
			t.Errorf("%s got the response to %s", cookie, got)
		}
	}
}

func TestAFilterThatIdentifiesUsersMustBeBeforeTheCache(t *testing.T) {
	login := func(config.Node) (l7.Filter, error) { return l7.Filter{Identity: []string{"x-user"}}, nil }
	document := `listeners: { web: { bind: "127.0.0.1:1" } }
routes: [ { filters: [ cache, login ], pool: app } ]
pools: { app: { backends: ["127.0.0.1:2"] } }
`
	_, err := config.Parse([]byte(document), config.Options{Filters: stock.Check(withFilter("login", login))})
	if err == nil || !strings.Contains(err.Error(), "without passing login") {
		t.Errorf("got %v", err)
	}
}

func TestRequestIDMustBeBeforeTheCache(t *testing.T) {
	document := `routes: [ { filters: [ cache, request_id ], pool: app } ]
pools: { app: { backends: ["127.0.0.1:2"] } }
`
	_, err := config.Parse([]byte(document), config.Options{Filters: stock.Check(All)})
	if err == nil || !strings.Contains(err.Error(), "move request_id before cache") {
		t.Errorf("got %v", err)
	}
}

// The first request has no Origin, as that of a crawler.
func TestAStoredResponseAllowsAnyOriginIfCORSDoes(t *testing.T) {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=60")
	}))
	defer backend.Close()
	p := proxytest.Start(t, All, `cache: { memory: 64MiB }
routes: [ { filters: [ cache, cors: { origins: ["*"] } ], pool: app } ]
pools: { app: { backends: ["`+strings.TrimPrefix(backend.URL, "http://")+`"] } }`)
	for _, header := range []http.Header{{}, {"Origin": {"https://shop.example"}}} {
		req, _ := http.NewRequest("GET", p.URL, nil)
		req.Header = header
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if got := res.Header.Get("Access-Control-Allow-Origin"); len(header) > 0 && got != "*" {
			t.Errorf("Access-Control-Allow-Origin is %q, want *", got)
		}
	}
}

func TestDroppedCookiesReachNeitherTheBackendNorTheKey(t *testing.T) {
	p := proxytest.Start(t, All, "cache: { memory: 64MiB }\n"+
		through(`{ cache: { ttl: 1h, cookies: drop, key: { cookie: [lang] } }, unless: { cookie: { session: true } } }`, counting(t)))
	for _, c := range [][3]string{
		{"GET", "ga=1", "1[]"}, {"GET", "ga=2", "1[]"}, {"GET", "ga=1; lang=de", "2[lang=de]"},
		{"GET", "lang=de; ga=2; Lang=fr", "2[lang=de]"},
		{"GET", "ga=1; session=a", "3[ga=1; session=a]"}, {"GET", "ga=3", "1[]"}, {"DELETE", "ga=1", "4[ga=1]"},
	} {
		if got := text(t, sendHead(t, p.Addr, c[0]+" / HTTP/1.1\r\nHost: a\r\nCookie: "+c[1])); got != c[2] {
			t.Errorf("%s with %s: got %s, want %s", c[0], c[1], got, c[2])
		}
	}
}

func TestACachedRouteSendsTheAddressAndThePortOfTheClient(t *testing.T) {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header["X-Real-Ip"], r.Header["X-Forwarded-Port"])
	})
	start := func(trusted string) *proxytest.Proxy {
		return proxytest.Start(t, All, "cache: { memory: 64MiB }\nproxy_headers: { real_ip: true, port: true }\ntrusted: "+trusted+
			twoListeners("", "{ filters: [cache: { ttl: 1h }], pool: app }", backend))
	}
	expect := func(res *http.Response, want string) {
		t.Helper()
		if got := text(t, res); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	p := start("[]")
	for port, address := range map[string]string{"1": p.Addr, "3": strings.TrimPrefix(urlOfListener(t, p, "other"), "http://")} { // one URL
		expect(sendHead(t, address, "GET / HTTP/1.1\r\nHost: a\r\nx-real-ip: 192.0.2.1\r\nx-forwarded-port: 9"), "[127.0.0.1] ["+port+"]")
	}
	p = start("[127.0.0.0/8]")
	const https = "x-forwarded-proto: https"
	expect(getRaw(t, p, "/", https, "x-forwarded-for: 192.0.2.1", "x-real-ip: 192.0.2.9"), "[192.0.2.1] [443]")
	expect(getRaw(t, p, "/", https, "x-forwarded-for: 192.0.2.2"), "[192.0.2.1] [443]") // stored
	expect(getRaw(t, p, "/", https, "x-forwarded-for: 192.0.2.2", "x-forwarded-port: 8443"), "[192.0.2.2] [8443]")
}

func TestAResponseDoesNotReplaceADroppedCookie(t *testing.T) {
	p := proxytest.Start(t, All, "cache: { memory: 64MiB }\n"+through(`cache: { ttl: 1h, cookies: drop, key: { cookie: [lang] } }`,
		origin(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header()["Set-Cookie"] = []string{"session=new", "lang=en"}
			if r.URL.Path == "/stored" {
				w.Header().Set("Cache-Control", `max-age=60, no-cache="set-cookie"`)
			}
		})))
	for _, c := range [][3]string{
		{"GET /", "session=a; lang=de", "[lang=en]"},
		{"GET /", "session=a; lang=de", "[lang=en]"}, // this one passes the cache
		{"GET /stored", "session=a", "[lang=en]"},
		{"GET /", "ga=1", "[session=new lang=en]"},
		{"DELETE /", "session=a", "[session=new lang=en]"},
	} {
		if got := fmt.Sprint(sendHead(t, p.Addr, c[0]+" HTTP/1.1\r\nHost: a\r\nCookie: "+c[1]).Header["Set-Cookie"]); got != c[2] {
			t.Errorf("%s with %s sets %s, want %s", c[0], c[1], got, c[2])
		}
	}
}
