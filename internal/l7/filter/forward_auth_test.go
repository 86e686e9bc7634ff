package filter

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// startSignOn runs a proxy whose backend returns the user, and asks the gateway before.
func startSignOn(t *testing.T, more string, gateway http.HandlerFunc) *proxytest.Proxy {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprint(w, r.Header.Values("X-Forwarded-User"), r.Header.Values("Remote-Groups"), string(body))
	})
	sso := origin(t, gateway)
	document := through("forward_auth: { pool: sso, path: /verify, copy: [x-forwarded-user, remote-groups]"+more+" }", app)
	return proxytest.Start(t, All, strings.Replace(document, "pools: {", `pools: { sso: { backends: ["`+sso+`"] },`, 1))
}

func TestForwardAuthAsksAboutEachRequest(t *testing.T) {
	p := startSignOn(t, "", func(w http.ResponseWriter, r *http.Request) {
		asked := strings.Join([]string{r.Method, r.URL.Path, r.Host, r.Header.Get("X-Forwarded-Method"), r.Header.Get("X-Forwarded-Uri"),
			r.Header.Get("X-Forwarded-Proto"), r.Header.Get("X-Forwarded-Host")}, " ")
		if want := "GET /verify shop.example POST /cart?id=1 http shop.example"; asked != want {
			t.Errorf("the gateway got %q, want %q", asked, want)
		}
		if r.ContentLength != 0 || r.Header.Get("If-None-Match") != "" {
			t.Errorf("the gateway got a body of %d bytes, and If-None-Match: %s", r.ContentLength, r.Header.Get("If-None-Match"))
		}
		if r.Header.Get("Cookie") != "session=alice" {
			w.Header().Add("Set-Cookie", "state=1")
			w.Header().Add("Set-Cookie", "next=/cart")
			w.Header().Set("Location", "https://id.example/login")
			w.WriteHeader(302)
			fmt.Fprint(w, "sign in")
			return
		}
		w.Header().Set("X-Forwarded-User", "alice")
		w.Header().Set("Set-Cookie", "session=alice; Max-Age=3600")
		w.WriteHeader(202)
	})
	for _, c := range []struct {
		cookie, body, location string
		status, cookies        int
	}{
		{"session=alice", "[alice] []2 pieces", "", 200, 1},
		{"session=mallory", "sign in", "https://id.example/login", 302, 2},
	} {
		r, _ := http.NewRequest("POST", p.URL+"/cart?id=1", strings.NewReader("2 pieces"))
		r.Host = "shop.example"
		r.Header.Set("Cookie", c.cookie)
		r.Header.Set("If-None-Match", `"1"`)
		r.Header.Set("X-Forwarded-User", "root")
		r.Header.Set("X-Forwarded-Uri", "/public")
		r.Header.Set("Remote-Groups", "admins")
		res, err := http.DefaultTransport.RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(res.Body)
		if err != nil || res.StatusCode != c.status || string(body) != c.body ||
			res.Header.Get("Location") != c.location || len(res.Cookies()) != c.cookies {
			t.Errorf("%s: got %d %q to %q with cookies %v, %v",
				c.cookie, res.StatusCode, body, res.Header.Get("Location"), res.Cookies(), err)
		}
	}
}

func TestForwardAuthRejectsRequestsIfTheGatewayFails(t *testing.T) {
	hang := make(chan struct{})
	t.Cleanup(func() { close(hang) })
	p := startSignOn(t, "", func(w http.ResponseWriter, r *http.Request) {
		switch r.Header.Get("X-Forwarded-Uri") {
		case "/long":
			w.Write(make([]byte, 2<<20))
		case "/aborted":
			w.Header().Set("Content-Length", "10")
			panic(http.ErrAbortHandler)
		case "/slow":
			select {
			case <-r.Context().Done():
			case <-hang:
			}
		}
	})
	for path, want := range map[string]int{"/long": 502, "/aborted": 502, "/": 200} {
		if res := get(t, p.URL+path); res.StatusCode != want {
			t.Errorf("%s: got %d, want %d", path, res.StatusCode, want)
		}
	}
	// A client that goes away ends the request to the gateway, and the proxy serves others.
	c := http.Client{Timeout: 200 * time.Millisecond}
	if res, err := c.Get(p.URL + "/slow"); err == nil {
		t.Errorf("got %s although the gateway did not respond", res.Status)
	}
	if res := get(t, p.URL+"/"); res.StatusCode != 200 {
		t.Errorf("after a slow request: got %d", res.StatusCode)
	}
}

func TestForwardAuthCachesOnlyAllowedRequests(t *testing.T) {
	var asked atomic.Int64
	p := startSignOn(t, ", cache: 1h", func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		if r.Header.Get("Authorization") == "" {
			w.WriteHeader(401)
			return
		}
		w.Header().Set("X-Forwarded-User", r.Header.Get("Authorization"))
	})
	send := func(path, authorization string) string {
		r, _ := http.NewRequest("GET", p.URL+path, nil)
		if authorization != "" {
			r.Header.Set("Authorization", authorization)
		}
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		body, _ := io.ReadAll(res.Body)
		return fmt.Sprint(res.StatusCode, string(body))
	}
	for _, c := range []struct {
		path, authorization, want string
		asks                      int64
	}{
		{"/", "alice", "200[alice] []", 1}, {"/", "alice", "200[alice] []", 0}, {"/", "bob", "200[bob] []", 1},
		{"/a", "alice", "200[alice] []", 1},
		{"/", "", "401", 1}, {"/", "", "401", 1},
	} {
		before := asked.Load()
		if got := send(c.path, c.authorization); got != c.want || asked.Load()-before != c.asks {
			t.Errorf("%s as %q: got %s, asked %d times", c.path, c.authorization, got, asked.Load()-before)
		}
	}
}

func TestForwardAuthCachesAVerdictForAllFieldsThatTheGatewayGets(t *testing.T) {
	var asked atomic.Int64
	p := startSignOn(t, ", cache: 1h", func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		if r.Header.Get("X-Api-Key") != "valid" {
			w.WriteHeader(401)
		}
	})
	for i, c := range []struct {
		key    string
		status int
		asked  int64
	}{{"valid", 200, 1}, {"valid", 200, 1}, {"other", 401, 2}} {
		r, _ := http.NewRequest("GET", p.URL, nil)
		r.Header.Set("X-Api-Key", c.key)
		r.Header.Set("X-Request-Id", fmt.Sprint(i))
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != c.status || asked.Load() != c.asked {
			t.Errorf("request %d: got %d after %d requests to the gateway, want %+v", i, res.StatusCode, asked.Load(), c)
		}
	}
}

// A gateway exchanges the token of a client for one that the backend trusts.
func TestForwardAuthReplacesTheAuthorizationOfAClient(t *testing.T) {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Values("Authorization")) })
	sso := origin(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") == "Bearer outer" {
			w.Header().Set("Authorization", "Bearer inner")
		}
	})
	hash, err := bcrypt.GenerateFromPassword([]byte("b"), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	p := proxytest.Start(t, All, fmt.Sprintf(`
routes:
  - { match: { path: /api }, filters: [forward_auth: { pool: sso, path: /, copy: Authorization }], pool: app }
  - { match: { path: /staff }, filters: [basic_auth: { users: { a: %q } }], pool: app }
  - pool: app
pools: { app: { backends: [%q] }, sso: { backends: [%q] } }`, hash, app, sso))
	for _, c := range [][3]string{
		{"/api", "Bearer outer", "[Bearer inner]"}, {"/api", "Bearer inner", "[]"}, {"/open", "Bearer inner", "[]"},
		{"/staff", "Basic YTpi", "[Basic YTpi]"},
	} {
		r, _ := http.NewRequest("GET", p.URL+c[0], nil)
		r.Header.Set("Authorization", c[1])
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(res.Body)
		res.Body.Close()
		if string(body) != c[2] {
			t.Errorf("%s with %s: got %q, want %q", c[0], c[1], body, c[2])
		}
	}
}

func TestForwardAuthRejectsWrongSettings(t *testing.T) {
	refuses(t, forwardAuth, []refusal{
		{`{ path: /a }`, `pool is missing`}, {`{ pool: a }`, `path is missing`}, {`{ pool: a, path: a }`, `"a" is not a path`},
		{`{ pool: a, path: "/a b" }`, `is not a path`}, {`{ pool: a, path: "/a#b" }`, `is not a path`},
		{`{ pool: a, path: "/a\x7f" }`, `is not a path`}, {`{ pool: a, path: /, headers: { host: a } }`, `the proxy writes host`},
		{`{ pool: a, path: /, sign_in: "https://a@b/" }`, `neither a path nor a URL`},
		{`{ pool: a, path: /, sign_in: "https://a b/" }`, `neither a path nor a URL`},
		{`{ pool: a, path: /, copy: ["a b"] }`, `"a b" is not a field name`}, {`{ pool: a, path: /, cache: 2h }`, `cache`},
	})
}

// The filter headers runs last, and would make every response public.
func TestAResponseWithACookieOfTheGatewayIsPrivate(t *testing.T) {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) { w.Header().Set("Surrogate-Control", "max-age=60") })
	sso := origin(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Forwarded-Uri") != "/valid" {
			w.Header().Set("Set-Cookie", "session=1")
		}
		if r.Header.Get("X-Forwarded-Uri") == "/rejected" {
			w.WriteHeader(401)
		}
	})
	p := proxytest.Start(t, All, fmt.Sprintf(`
routes: [ { filters: [headers: { response: { set: { cache-control: "public, max-age=60" } } }, forward_auth: { pool: sso, path: / }], pool: app } ]
pools: { app: { backends: [%q] }, sso: { backends: [%q] } }`, app, sso))
	for path, want := range map[string]string{
		"/valid": "public, max-age=60|", "/renewed": "private, max-age=60|", "/rejected": "private, max-age=60|",
	} {
		if h := get(t, p.URL+path).Header; h.Get("Cache-Control")+"|"+h.Get("Surrogate-Control") != want {
			t.Errorf("%s: got %v, want %s", path, h, want)
		}
	}
}

func TestTheGatewayGetsTheHostAndPathThatSelectedTheRoute(t *testing.T) {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get("Judged"), " ", r.RequestURI) })
	sso := origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Judged", r.Header.Get("X-Original-Url")+r.Header.Get("X-Forwarded-Host")+r.Header.Get("X-Forwarded-Uri"))
	})
	p := proxytest.Start(t, All, fmt.Sprintf(`
trusted: [127.0.0.0/8]
routes: [ { filters: [forward_auth: { pool: sso, path: /, copy: judged }], pool: app } ]
pools: { app: { backends: [%q] }, sso: { backends: [%q] } }`, app, sso))
	for _, c := range [][3]string{
		{"Shop.Example.:80", "/a?b=/../%61", "shop.example/a?b=/../%61 /a?b=/../%61"},
		{"shop.example:8080", "/%61dmin//x%2Fy", "shop.example:8080/admin/x%2Fy /%61dmin//x%2Fy"},
		{"a", "/public/../admin", "a/admin /admin"},
		{"a", "/admin/%2e%2E/public?q", "a/public?q /public?q"},
		{"a", "/admin/x;y/../../public", "a/public /public"},
		{"a", "//public/admin", "a/public/admin /public/admin"},
		{"a", "/public/..%2fadmin", "400 Bad Request: bad_request\n"},
		{"a", "/public/..;/admin", "400 Bad Request: bad_request\n"},
		{"a", "/public/..%5Cadmin", "400 Bad Request: bad_request\n"},
	} {
		for _, http2 := range []bool{false, true} {
			r, _ := http.NewRequest("GET", p.URL+c[1], nil)
			r.Host, r.Header = c[0], http.Header{"X-Forwarded-Host": {"public.example"}, "X-Original-Url": {"/public"}}
			res, err := transportFor(http2).RoundTrip(r)
			if err != nil {
				t.Fatal(err)
			}
			if got := text(t, res); got != c[2] {
				t.Errorf("%s%s: got %q, want %q", c[0], c[1], got, c[2])
			}
		}
	}
}

func TestTheGatewayMustAllowEachReadingOfAPath(t *testing.T) {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header.Get("Authorization"), " ", r.RequestURI)
	})
	sso := origin(t, func(w http.ResponseWriter, r *http.Request) {
		uri := r.Header.Get("X-Forwarded-Uri")
		if strings.HasPrefix(uri, "/admin/") || r.Header.Get("Authorization") != "client" {
			http.Error(w, uri, http.StatusForbidden)
			return
		}
		w.Header().Set("Authorization", uri)
	})
	p := proxytest.Start(t, All, fmt.Sprintf(`
routes: [ { filters: [forward_auth: { pool: sso, path: /, copy: authorization, cache: 1m }], pool: app } ]
pools: { app: { backends: [%q] }, sso: { backends: [%q] } }`, app, sso))
	for target, want := range map[string]string{
		"/admin;x/?q":              "/admin/?q\n",
		"/admin%2Fx":               "/admin/x\n",
		"/admin%5Cx":               "/admin/x\n",
		"/;x/admin/":               "/admin/\n",
		"/admin/a%2Fb":             "/admin/a%2Fb\n",
		"/a%2Fb;c=d?q":             "/a%2Fb;c=d?q /a%2Fb;c=d?q",
		"/a;b%2Fc;d%5Ce/f%2Fg%5Ch": "400 Bad Request: bad_request\n",
	} {
		for _, http2 := range []bool{false, true, false} { // the last one may use the cache
			r, _ := http.NewRequest("GET", p.URL+target, nil)
			r.Header.Set("Authorization", "client")
			res, err := transportFor(http2).RoundTrip(r)
			if err != nil {
				t.Fatal(err)
			}
			if got := text(t, res); got != want {
				t.Errorf("%s: got %q, want %q", target, got, want)
			}
		}
	}
}

func TestOnlyTheGatewayGetsItsOwnHeaders(t *testing.T) {
	var mu sync.Mutex
	var asked []string
	sso := origin(t, func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		asked = append(asked, fmt.Sprint(r.Header.Values("X-Original-Url"), r.Header.Values("X-Real-Ip"), r.Header.Values("X-Scope")))
	})
	app := origin(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Values("X-Real-Ip")) })
	p := proxytest.Start(t, All, `
routes:
  - filters:
      - forward_auth: { pool: sso, path: /, headers: { x-original-url: "{url}", x-real-ip: "{client}", x-scope: "{query.scope}" } }
      - cache
    pool: app
pools: { app: { backends: ["`+app+`"] }, sso: { backends: ["`+sso+`"] } }`)
	for _, c := range []struct{ target, want, asked string }{
		{"/x/../%61dmin?scope=a", "200 []", "[[http://shop.example/admin?scope=a] [127.0.0.1] [a]]"},
		{"/a;x/b", "200 []", "[[http://shop.example/a;x/b] [127.0.0.1] [] [http://shop.example/a/b] [127.0.0.1] []]"},
		{"/?scope=a&scope=b", "400", "[]"},
	} {
		got, _ := sendWithoutRedirects(t, p, c.target, "X-Original-URL", "/public", "X-Scope", "all")
		mu.Lock()
		if got != c.want || fmt.Sprint(asked) != c.asked {
			t.Errorf("%s: got %s after %v, want %s after %s", c.target, got, asked, c.want, c.asked)
		}
		asked = nil
		mu.Unlock()
	}
}

func TestTheCacheOfAGatewayHasItsOwnHeadersInItsKey(t *testing.T) {
	var asked atomic.Int64
	p := startSignOn(t, `, cache: 1h, headers: { x-port: "{client.port}" }`, func(http.ResponseWriter, *http.Request) { asked.Add(1) })
	for range 2 {
		c := http.Client{Transport: new(http.Transport)}
		defer c.CloseIdleConnections()
		for range 2 {
			res, err := c.Get(p.URL)
			if err != nil {
				t.Fatal(err)
			}
			text(t, res)
			res.Body.Close()
		}
	}
	if asked.Load() != 2 {
		t.Errorf("the gateway got %d requests for 2 connections", asked.Load())
	}
}

func TestA401OfTheGatewayLeadsToTheSignInPage(t *testing.T) {
	gateway := func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Set-Cookie", "session=; Max-Age=0")
		if r.Header.Get("Cookie") != "" {
			w.WriteHeader(403)
			return
		}
		w.WriteHeader(401)
	}
	for _, c := range []struct{ page, target, want string }{
		{"/start?rd={url}", "/a?b=1&rd=//other.example", "302 /start?rd=http:%2F%2Fshop.example%2Fa%3Fb%3D1%26rd%3D%2F%2Fother.example"},
		{"/start?rd={uri}", "//other.example/", "302 /start?rd=%2Fother.example%2F"},
		{"/{path}/in", "//other.example", "302 /other.example/in"},
		{"/{query.to}", "/?to=/other.example", "302 /%2Fother.example"},
		{"https://id.{host}?rd={path}#/in", "/a", "302 https://id.shop.example/?rd=%2Fa#/in"},
	} {
		p := startSignOn(t, `, sign_in: "`+c.page+`"`, gateway)
		if got, h := sendWithoutRedirects(t, p, c.target); got != c.want || h.Get("Set-Cookie") == "" ||
			h.Get("Cache-Control") != "private" {
			t.Errorf("%s for %s: got %s with %v, want %s", c.page, c.target, got, h, c.want)
		}
		if got, _ := sendWithoutRedirects(t, p, c.target, "Cookie", "session=mallory"); got != "403" {
			t.Errorf("%s: a 403 became %s", c.page, got)
		}
	}
	refuses(t, forwardAuth, []refusal{
		{`{ pool: a, path: /, sign_in: "{query.to}" }`, `neither a path nor a URL`},
		{`{ pool: a, path: /, sign_in: "//id.example/" }`, `neither a path nor a URL`},
		{`{ pool: a, path: /, sign_in: "https://id.example{path}" }`, `could send clients to another host`},
		{`{ pool: a, path: /, sign_in: "/a b" }`, `percent-encode spaces`},
		{`{ pool: a, path: /, headers: { x-forwarded-host: a } }`, `the proxy writes x-forwarded-host`},
		{`{ pool: a, path: /, headers: { a: "{backend}" } }`, `not known yet`},
	})
}

func TestOnlyA2xxOfTheGatewayAllowsARequest(t *testing.T) {
	for status := 100; status < 600; status++ {
		g, s := gateway{asked: new(l7.Local[authState]), copied: []string{"x-user"}}, &l7.Session{Request: &l7.Request{}}
		rejection, err := g.answer(s, &l7.Response{Status: status, Header: l7.Header{{Name: "X-User", Value: "a"}, {Name: "X-Other"}}})
		allowed := status/100 == 2
		if err != nil || (rejection == nil) != allowed {
			t.Errorf("%d: got %v, %v", status, rejection, err)
		}
		if h := s.Request.Header; h.Has("x-user") != allowed || h.Has("x-other") || len(g.allowed.all) > 0 {
			t.Errorf("%d: the backend gets %v, and %d verdicts are cached", status, h, len(g.allowed.all))
		}
	}
}

func TestTheGatewayIsAskedAboutEachReadingButNotAboutConflictingValues(t *testing.T) {
	var asked atomic.Int64
	p := startSignOn(t, `, cache: 1h, headers: { x-all: "{header.a}{cookie.a}{query.a}" }`, func(w http.ResponseWriter, _ *http.Request) {
		asked.Add(1)
		w.Header().Set("Set-Cookie", "session=1")
	})
	for _, c := range []struct {
		target string
		fields []string
		asks   int64
	}{
		{"/", nil, 1}, {"/", nil, 1}, // a verdict with a cookie is not cached
		{"/a;x/b%2Fc/d%00", nil, maxReadings},
		{"/", []string{"A", "1", "A", "2"}, 0}, {"/", []string{"Cookie", "a=1; a=2"}, 0}, {"/?a=1&A=2", nil, 0}, {"/?a[]=1", nil, 0},
	} {
		got, _ := sendWithoutRedirects(t, p, c.target, c.fields...)
		if n := asked.Swap(0); n != c.asks || (got == "400") != (c.asks == 0) {
			t.Errorf("%+v: got %s after %d requests to the gateway", c, got, n)
		}
	}
}
