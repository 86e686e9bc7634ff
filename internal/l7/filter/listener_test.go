package filter

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// urlOfListener makes a listener accept on a further port.
func urlOfListener(t *testing.T, p *proxytest.Proxy, name string) string {
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	raw, err := ln.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	fd := -1
	if e := raw.Control(func(from uintptr) { fd, err = unix.FcntlInt(from, unix.F_DUPFD_CLOEXEC, 0) }); e != nil || err != nil {
		t.Fatal(e, err)
	}
	if err := p.Accept(0, name, fd); err != nil {
		t.Fatal(err)
	}
	return "http://" + ln.Addr().String()
}

// twoListeners returns a configuration in which web has these keys, and other has none.
func twoListeners(keys, routes, backend string) string {
	return fmt.Sprintf(`
listeners:
  web: { bind: ["127.0.0.1:1", "127.0.0.1:2"], %s }
  other: { bind: "127.0.0.1:3" }
routes: [%s]
pools: { app: { backends: [%q] } }
`, keys, routes, backend)
}

func sendHead(t *testing.T, address, head string) *http.Response {
	t.Helper()
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	io.WriteString(c, head+"\r\n\r\n")
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	return res
}

func TestTheFiltersOfAListenerApplyToAllItsRequests(t *testing.T) {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, strings.Join(r.Header["X-Order"], " "))
	})
	files := map[string][]byte{"page.txt": []byte("sorry"), "users": []byte("a:" + hashed(t, "b"))}
	p := proxytest.StartWithFiles(t, All, files, twoListeners(`filters: [
      headers: { request: { add: { x-order: listener } }, response: { add: { x-order: listener } } },
      error_page: { file: page.txt, status: "400,404" }, basic_auth: { file: users }]`, `
  { match: { path: /plain }, pool: app },
  { match: { path: /own }, filters: [headers: { request: { add: { x-order: route } }, response: { add: { x-order: route } } }], pool: app },
  { match: { path: /moved }, redirect: { path: /plain } },
  { match: { path: /fixed }, respond: { body: fixed } }`, backend))
	other := strings.TrimPrefix(urlOfListener(t, p, "other"), "http://")
	const rest, password = " HTTP/1.1\r\nHost: a", "\r\nAuthorization: Basic YTpi"
	for _, c := range []struct{ address, head, want string }{
		{p.Addr, "GET /plain" + rest + password, "200 [listener] listener"},
		{p.Addr, "GET /own" + rest + password, "200 [route listener] listener route"},
		{p.Addr, "GET /moved" + rest + password, "308 [listener]"},
		{p.Addr, "GET /fixed" + rest + password, "200 [listener] fixed"},
		{p.Addr, "GET /none" + rest + password, "404 [listener] sorry"},
		{p.Addr, "GET /plain" + rest, "401 [listener]"},
		{p.Addr, "GET /own" + rest, "401 [listener]"},
		{p.Addr, "GET /moved" + rest, "401 [listener]"},
		{p.Addr, "GET /fixed" + rest, "401 [listener]"},
		{p.Addr, "GET /none" + rest, "401 [listener]"},
		{p.Addr, "GET /plain/..%2Fown/..%2Fnone" + rest, "400 [listener] sorry"},
		{p.Addr, "GET /plain" + rest + password + password, "400 [listener] sorry"},
		{p.Addr, "GET /plain" + rest + "\r\nno colon", "400 [listener] sorry"},
		{other, "GET /own" + rest, "200 [route] route"},
		{other, "GET /none" + rest, "404 []"},
	} {
		res := sendHead(t, c.address, c.head)
		if got := fmt.Sprint(res.StatusCode, res.Header["X-Order"], " ", text(t, res)); !strings.HasPrefix(got, c.want) {
			t.Errorf("%q: got %q, want %q", c.head, got, c.want)
		}
	}
}

func TestAListenerHasOneRateLimitForItsAddressesRoutesAndGenerations(t *testing.T) {
	const routes = "{ match: { path: /a }, respond: {} }, { match: { path: /b }, filters: [request_id], respond: {} }"
	const limit = "filters: [rate_limit: { per_second: 0.001, burst: 3 }]"
	p := proxytest.Start(t, All, twoListeners(limit, routes, "127.0.0.1:9"))
	second := urlOfListener(t, p, "web:127.0.0.1:2")
	var got []int
	for i, url := range []string{p.URL + "/a", second + "/b", second + "/none", p.URL + "/b", urlOfListener(t, p, "other") + "/b"} {
		got = append(got, get(t, url).StatusCode)
		p.Configure(twoListeners(limit, fmt.Sprintf("{ match: { path: /%d }, pool: app }, %s", i, routes), "127.0.0.1:9"))
	}
	if want := "[200 200 404 429 200]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

// The routes of both configurations are the same objects, so the builder reuses their chains.
func TestAChangedFilterOfAListenerReachesUnchangedRoutes(t *testing.T) {
	p := proxytest.Start(t, All, "")
	var previous *config.Config
	for _, value := range []string{"1", "1", "2"} {
		text := "listeners:\n  web: { bind: \"127.0.0.1:1\", filters: [headers: { response: { set: { x-a: \"" + value + "\" } } }] }\n" +
			"routes:\n  - filters: [request_id]\n    respond: {}\n"
		c, err := config.Parse([]byte(text), config.Options{Filters: stock.Check(All), Previous: previous})
		if err != nil {
			t.Fatal(err)
		}
		if previous != nil {
			c.Routes = previous.Routes
		}
		s, err := p.Prepare(1, c, nil)
		if err != nil {
			t.Fatal(err)
		}
		p.Commit(s)
		if h := get(t, p.URL).Header; h.Get("x-a") != value || h.Get("x-request-id") == "" {
			t.Errorf("got %v, want x-a: %s and an ID", h, value)
		}
		previous = c
	}
}

func TestClientsOfOtherListenersCannotForgeTheIdentityThatAListenerSets(t *testing.T) {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header["X-User"]) })
	p := proxytest.Start(t, All, twoListeners(fmt.Sprintf("filters: [basic_auth: { users: { a: %q }, header: x-user }]", hashed(t, "b")),
		"{ match: { listener: web }, pool: app }, { pool: app }", backend))
	for url, want := range map[string]string{p.URL: "[a]", urlOfListener(t, p, "other"): "[]"} {
		if got := text(t, get(t, url, "Authorization", basic("a", "b"), "X-User", "root")); got != want {
			t.Errorf("the backend got the users %s, want %s", got, want)
		}
	}
}

func TestTheCacheOfARouteKeepsTheResponsesOfDifferentListenersApart(t *testing.T) {
	var fetches atomic.Int32
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=3600")
		fmt.Fprint(w, r.Header["X-Zone"], fetches.Add(1))
	})
	p := proxytest.Start(t, All, twoListeners("filters: [headers: { request: { set: { x-zone: inner } } }]",
		"{ filters: [cache], pool: app }", backend))
	other := strings.TrimPrefix(urlOfListener(t, p, "other"), "http://")
	var got []string
	for _, address := range []string{p.Addr, other, p.Addr, other} {
		got = append(got, text(t, sendHead(t, address, "GET / HTTP/1.1\r\nHost: a")))
	}
	if want := "[inner] 1,[] 2,[inner] 1,[] 2"; strings.Join(got, ",") != want {
		t.Errorf("got %q, want %s", got, want)
	}
}

func TestARewriteOfAListenerRejectsHiddenDotSegments(t *testing.T) {
	p := proxytest.Start(t, All, twoListeners("filters: [rewrite: { prefix: /, to: /site/ }]", "{ pool: app }", origin(t, http.NotFound)))
	for url, want := range map[string]int{p.URL: 400, urlOfListener(t, p, "other"): 404} {
		if got := get(t, url+"/..%2Fsecret").StatusCode; got != want {
			t.Errorf("got %d, want %d", got, want)
		}
	}
}

func TestTheTimeoutOfAListenerAppliesUnlessTheRouteHasItsOwn(t *testing.T) {
	arrived, release := make(chan bool, 1), make(chan bool)
	backend := origin(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/own" {
			arrived <- true
			<-release
			return
		}
		<-r.Context().Done()
	})
	p := proxytest.Start(t, All,
		twoListeners("timeout: { request: 20ms }", `{ match: { path: /own }, timeout: { request: 10m }, pool: app },
  { match: { path: /cached }, filters: [cache], pool: app }, { timeout: { idle: 10m }, pool: app }`, backend))
	go func() { // the request for /own outlasts two timeouts of the listener
		defer close(release)
		<-arrived
		for _, path := range []string{"/", "/cached"} {
			res, err := (&http.Client{Timeout: 50 * time.Second}).Get(p.URL + path) // below the default of timeout.request
			if err != nil || res.Body.Close() != nil || res.StatusCode != 504 {
				t.Errorf("%s: got %v, %v, want 504", path, res, err)
			}
		}
	}()
	if status := get(t, p.URL+"/own").StatusCode; status != 200 {
		t.Errorf("the route with its own timeout got %d", status)
	}
	<-release
}

func TestWrongSettingsOfListenersAreRejected(t *testing.T) {
	for _, c := range []struct{ keys, routes, want string }{
		{"filters: [cache]", "", "move it to the routes whose responses it stores"},
		{"filters: [nothing]", "", `no filter "nothing"`},
		{"filters: [mirror: { pool: gone }]", "", `uses pool "gone"`},
		{"filters: [rate_limit: { per_second: 1, over: cluster }]", "", "this node has no cluster"},
		{`filters: [headers: { request: { set: { x-a: "{1}" } } }]`, "", "{1}"},
		{`filters: [headers: { request: { set: { x-a: "{client}" } } }]`, "{ filters: [cache], pool: app }",
			"the route in line 5 has a cache"},
		{"protocol: tcp, pool: app, filters: [compress]", "", "compress applies only to requests"},
		{"protocol: tcp, pool: app, timeout: { idle: 1s }", "", "write idle_timeout"},
		{"timeout: { attempt: 2m }", "", "attempt must be shorter than request"},
	} {
		_, err := config.Parse([]byte(twoListeners(c.keys, c.routes, "127.0.0.1:9")), config.Options{Filters: stock.Check(All)})
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.keys, err, c.want)
		}
	}
}

func TestARequestThatOnlyItsListenerFiltersCountsForNoRoute(t *testing.T) {
	p := proxytest.Start(t, All, twoListeners("filters: [request_id]", "{ match: { path: /a }, pool: app }", "127.0.0.1:9"))
	get(t, p.URL)
	poll.Until(time.Minute, time.Millisecond, func() bool { return len(p.Stats().Routes.Series) > 0 })
	if all := p.Stats().Routes.Series; len(all) != 1 || all[0].Name != "(none)" {
		t.Errorf("got %+v", all)
	}
}

func TestAccessResetsTheConnectionsOfATCPListener(t *testing.T) {
	backend := httptest.NewServer(http.NotFoundHandler())
	defer backend.Close()
	p := proxytest.Start(t, All, fmt.Sprintf(`
listeners:
  db:
    { bind: "127.0.0.1:1", protocol: tcp, pool: app, proxy_protocol: { from: [127.0.0.0/8] },
      filters: [access: { allow: [192.0.2.0/24], deny: [192.0.2.7/32] }] }
pools: { app: { backends: [%q] } }`, backend.Listener.Addr()))
	for client, allowed := range map[string]bool{"192.0.2.1": true, "192.0.2.7": false, "127.0.0.1": false} {
		c, err := net.Dial("tcp", p.Addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(time.Minute))
		fmt.Fprintf(c, "PROXY TCP4 %s 192.0.2.9 1000 80\r\nGET / HTTP/1.0\r\n\r\n", client)
		if got, err := io.ReadAll(c); (len(got) > 0) != allowed || !allowed && !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("%s: got %q, %v", client, got, err)
		}
	}
}

func TestAFilterIsRejectedWhereItWouldNotRun(t *testing.T) {
	checks := stock.Check(withFilter("ban", func(config.Node) (l7.Filter, error) {
		return l7.Filter{Connect: func(*l7.Conn) error { return nil }}, nil
	}))
	for document, want := range map[string]string{
		`listeners: { db: { bind: ":1", protocol: tcp, pool: app, filters: [ban, compress] } }`:       "compress applies only to requests",
		"listeners: { web: { bind: ':1', filters: [ban] } }\nroutes: [{ filters: [ban], pool: app }]": "ban applies to connections",
	} {
		_, err := config.Parse([]byte(document+"\npools: { app: { backends: ['127.0.0.1:2'] } }"), config.Options{Filters: checks})
		if err == nil || !strings.Contains(err.Error(), want) || strings.Count(err.Error(), "LB1") != 1 {
			t.Errorf("got %v, want only %q", err, want)
		}
	}
}
