package filter

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// reflecting starts a backend that responds with the target, the fields and the trailers that it got.
func reflecting(t *testing.T, status int) string {
	return origin(t, func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.WriteHeader(status)
		fmt.Fprint(w, r.RequestURI, " ", r.Header, r.Trailer)
	})
}

// getRaw sends a target and lines of a head exactly as they are written.
func getRaw(t *testing.T, p *proxytest.Proxy, target string, lines ...string) *http.Response {
	t.Helper()
	return sendHead(t, p.Addr, strings.Join(append([]string{"GET " + target + " HTTP/1.1\r\nHost: a"}, lines...), "\r\n"))
}

func TestNoReaderOfARequestSeesAForgedField(t *testing.T) {
	t.Parallel()
	const near, cdn = "[127.0.0.0/8]", "{ from: 127.0.0.0/8, header: x-cdn }"
	backend := reflecting(t, 200)
	for _, c := range []struct {
		trusted, name string
		kept          bool
	}{
		{"[]", "x-real-ip", false}, {"[]", "client-cert", false}, {"[]", "x-forwarded-proto", false},
		{"[]", "x-user", false}, {"[]", "x-dn", false}, {"[]", "x.dn", false}, {"[]", "x-own", true},
		{near, "x-real-ip", true}, {near, "x-dn", true}, {near, "x.real.ip", false}, {near, "x-user", false},
		{"[]", "x-tier", false}, {"[]", "x.tier", false}, {"[]", "x-debug-a", false}, {"[]", "x-old", true}, {near, "x-tier", false},
		{cdn, "x-cdn", true}, {cdn, "x-forwarded-for", false}, {cdn, "forwarded", false},
	} {
		document := fmt.Sprintf(`trusted: %s
listeners:
  web:
    bind: "127.0.0.1:1"
    filters:
      - headers:
          request: { remove: ["x-debug-*", x-old], set: { x-tier: free, x-new: "{header.x-old}" } }
          response: { set: { x-seen: "{header.%[2]s}" } }
routes:
  - { match: { path: /condition, header: { %[2]s: true } }, respond: { body: forged } }
  - match: { path: /private }
    filters:
      - headers: { request: { set: { x-dn: "{tls.subject}", x-own: "{header.x-own|client}" } } }
      - forward_auth: { pool: private, path: /, copy: [x-user] }
    pool: private
  - pool: app
pools: { app: { backends: [%[3]q] }, private: { backends: ["127.0.0.1:2"] } }
`, c.trusted, c.name, backend)
		p, line := proxytest.Start(t, All, document), c.name+": forged"
		explained, err := proxy.Explain(p.Configure(document), nil,
			&l7.Request{Listener: "web", Method: "GET", Host: "a", Target: "/condition",
				Client: netip.MustParseAddrPort("127.0.0.1:9"), Header: l7.Header{{Name: c.name, Value: "forged"}}})
		if err != nil {
			t.Fatal(err)
		}
		for reader, saw := range map[string]bool{
			"condition":   text(t, getRaw(t, p, "/condition", line)) == "forged",
			"placeholder": getRaw(t, p, "/", line).Header.Get("X-Seen") != "",
			"rejection":   getRaw(t, p, "/", line, "Content-Length: x").Header.Get("X-Seen") != "",
			"backend":     strings.Contains(text(t, getRaw(t, p, "/", line)), "forged"),
			"explain":     explained.Route.Respond != nil,
		} {
			isUnreliable := reader == "rejection" && c.name == "x-cdn" // the client of a rejected head is its peer
			if saw != (c.kept && !isUnreliable) {
				t.Errorf("trusted %s, %s: %s saw it: %v", c.trusted, c.name, reader, saw)
			}
		}
	}
}

func TestFiltersAndBackendsReadTheSameForwardedScheme(t *testing.T) {
	t.Parallel()
	p := proxytest.Start(t, All, "trusted: [127.0.0.0/8]\n"+
		through(`headers: { request: { set: { x-s: "{scheme}" } } }`, reflecting(t, 200)))
	got := text(t, getRaw(t, p, "/", "X-Forwarded-Proto: https", "X-Forwarded-Proto: http"))
	if !strings.Contains(got, "X-Forwarded-Proto:[http] X-S:[http]") {
		t.Errorf("the backend got %s", got)
	}
}

func TestAnExchangedAuthorizationPassesOtherRoutesOnlyIfTheySetIt(t *testing.T) {
	t.Parallel()
	gateway := origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Authorization", "for "+r.Header.Get("Authorization"))
	})
	p := proxytest.Start(t, All, fmt.Sprintf(`routes:
  - { match: { path: /sso }, filters: [forward_auth: { pool: sso, path: /, copy: [authorization] }], pool: app }
  - { match: { path: /own }, filters: [headers: { request: { set: { authorization: "{header.authorization}" } } }], pool: app }
  - pool: app
pools: { app: { backends: [%q] }, sso: { backends: [%q] } }
`, origin(t, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Header.Get("Authorization")) }), gateway))
	for path, want := range map[string]string{"/sso": "for t", "/own": "t", "/": ""} {
		if got := text(t, getRaw(t, p, path, "Authorization: t")); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}

func TestGatewaysAndTrailersLackTheFieldsThatFiltersOverwrite(t *testing.T) {
	t.Parallel()
	p := proxytest.Start(t, All, fmt.Sprintf(`listeners:
  web:
    bind: "127.0.0.1:1"
    filters: [request_id, headers: { request: { remove: ["x-debug-*"], set: { x-role: guest, x-real-ip: "{client}", authorization: proxy } } }]
routes: [{ match: { path: /sso }, filters: [forward_auth: { pool: sso, path: / }], pool: app }, pool: app]
pools: { app: { backends: [%q] }, sso: { backends: [%q] } }
`, reflecting(t, 200), reflecting(t, 403)))
	const nomination = "Connection: x-hop\r\n"
	const forged = "X-Role: forged\r\nX.Role: forged\r\nX-Debug-A: forged\r\nX-Request-Id: forged\r\nX-Hop: forged\r\nX-Sum: 1"
	for request, credentials := range map[string]string{
		"GET /sso HTTP/1.1\r\nHost: a\r\nAuthorization: client\r\n" + nomination:                            "Authorization:[client]",
		"POST / HTTP/1.1\r\nHost: a\r\n" + nomination + "Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n": "Authorization:[proxy]",
	} {
		got := text(t, sendHead(t, p.Addr, request+forged))
		for _, want := range []string{credentials, "X-Role:[guest]", "X-Real-Ip:[127.0.0.1]", "X-Sum:[1]"} {
			if !strings.Contains(got, want) || strings.Contains(got, "forged") {
				t.Errorf("got %s, want %s and no forged value", got, want)
			}
		}
	}
}

func TestTheCacheOfAGatewayHasTheEditedFieldsInItsKey(t *testing.T) {
	t.Parallel()
	var requests atomic.Int32
	gateway := origin(t, func(http.ResponseWriter, *http.Request) { requests.Add(1) })
	p := proxytest.Start(t, All, fmt.Sprintf(`routes:
  - filters: [headers: { request: { set: { x-port: "{client.port}" } } }, forward_auth: { pool: sso, path: /, cache: 1h }]
    respond: {}
pools: { sso: { backends: [%q] } }
`, gateway))
	getRaw(t, p, "/")
	getRaw(t, p, "/")
	if got := requests.Load(); got != 2 {
		t.Errorf("the gateway judged %d of 2 connections", got)
	}
}

func TestNoFilterCanPutADotSegmentIntoAPath(t *testing.T) {
	t.Parallel()
	move := func(r *l7.Request) { r.Target = "/public/" + strings.TrimPrefix(r.Target, "/b") }
	all, backend := maps.Clone(All), reflecting(t, 200)
	for name, f := range map[string]l7.Filter{
		"early": {Request: func(s *l7.Session) (*l7.Response, error) { move(s.Request); return nil, nil }},
		"pick":  {Pick: func(s *l7.Session) (*l7.Backend, error) { move(s.Request); return nil, nil }},
		"late":  {Blocking: true, Upstream: func(_ *l7.Session, r *l7.Request) error { move(r); return nil }},
	} {
		all[name] = func(config.Node) (l7.Filter, error) { return f, nil }
	}
	const rewrite = `rewrite: { regex: "^/b(.*)", to: "/public/$1" }`
	for _, filters := range []string{"early", "pick", "late", rewrite, rewrite + ", cache", "cache, " + rewrite,
		rewrite + ", rewrite: { prefix: /, to: /v2 }"} {
		p := proxytest.Start(t, all, through(filters, backend))
		for target, want := range map[string]int{"/b..x?../": 200, "/b../x": 400, "/b%2e%2E/x": 400, "/b..;/x": 400, "/b..%2Fx": 400} {
			if got := getRaw(t, p, target).StatusCode; got != want {
				t.Errorf("%s, %s: got %d, want %d", filters, target, got, want)
			}
		}
	}
	p := proxytest.Start(t, all, through(rewrite, backend))
	if got := sendHead(t, p.Addr, "MOVE /bx HTTP/1.1\r\nHost: a\r\nDestination: /b../x").StatusCode; got != 403 {
		t.Errorf("Destination: got %d, want 403", got)
	}
}

func TestNoSpellingAvoidsAConditionOrALimit(t *testing.T) {
	t.Parallel()
	backend := reflecting(t, 200)
	for _, others := range []int{0, 40} { // many routes have an index
		var routes strings.Builder
		for i := range others {
			fmt.Fprintf(&routes, "  - { match: { header: { x-n: n%d } }, respond: {} }\n", i)
		}
		p := proxytest.Start(t, All, fmt.Sprintf(`routes:
%s  - { match: { query: { do: "~^admin" } }, respond: { status: 403 } }
  - { match: { header: { x-role: admin } }, respond: { status: 403 } }
  - { match: { path: /l }, filters: [rate_limit: { per_second: 0.001, burst: 1, by: "{header.x-k|query.k|cookie.k}" }], pool: app }
  - pool: app
pools: { app: { backends: [%q] } }
`, &routes, backend))
		for _, c := range []struct {
			target string
			lines  []string
			want   int
		}{
			{"/?do=%61dmin%", nil, 403}, {"/?+do=admin", nil, 400}, {"/?+do=x", nil, 200},
			{"/?DO=admin", nil, 400}, {"/?do[]=admin", nil, 400}, {"/?DO=x", nil, 200}, {"/l?K=a", nil, 400}, {"/l?k=1&k[]=a", nil, 400},
			{"/", []string{"X.Role: admin"}, 400}, {"/", []string{"X.Role: guest"}, 200},
			{"/l?k=a", nil, 200}, {"/l?%6b=%61", nil, 429}, {"/l?k=1&+k=a", nil, 400}, {"/l?k=a;1", nil, 429},
			{"/l", []string{"X-K: 2", "X.K: a"}, 400}, {"/l", []string{"Cookie: k=a"}, 200}, {"/l", []string{"Cookie: k=%61"}, 429},
		} {
			if got := getRaw(t, p, c.target, c.lines...).StatusCode; got != c.want {
				t.Errorf("%d other routes, %s %q: got %d, want %d", others, c.target, c.lines, got, c.want)
			}
		}
	}
}

func TestOnlyTheBackendsBehindAGatewayLoseTheClientsOwnFields(t *testing.T) {
	t.Parallel()
	mirrored := make(chan string, 1)
	shadow := origin(t, func(_ http.ResponseWriter, r *http.Request) { mirrored <- fmt.Sprint(r.Header) })
	p := proxytest.Start(t, All, fmt.Sprintf(`routes:
  - match: { path: /private }
    filters:
      - forward_auth: { pool: sso, path: /, copy: [authorization, cookie, x-request-id] }
      - headers: { request: { set: { user-agent: "for {client}", origin: "https://{tls.server_name}" } } }
      - mirror: { pool: shadow }
    pool: private
  - { match: { path: /alias }, pool: alias }
  - { match: { path: /spare }, pool: spare }
  - { match: { path: /down }, pool: down }
  - { match: { path: /sso }, pool: sso }
  - { match: { path: /cached/down }, filters: [cache], pool: down }
  - { match: { path: /cached/sso }, filters: [cache], pool: sso }
  - { match: { path: /mirror }, filters: [mirror: { pool: shadow }], pool: api }
  - pool: api
pools:
  private: { backends: [%[1]q], fallback: spare }
  alias: { backends: [%[1]q] }
  spare: { backends: [%q] }
  api: { backends: [%q], fallback: spare }
  sso: { backends: [%q] }
  shadow: { backends: [%q] }
  down: { backends: [{ address: "127.0.0.1:2", weight: 0 }], fallback: private }
`, reflecting(t, 200), reflecting(t, 200), reflecting(t, 200), reflecting(t, 200), shadow))
	for path, want := range map[string]int{
		"/api": 3, "/sso": 3, "/cached/sso": 3, "/mirror": 3, "/alias": 0, "/spare": 0, "/down": 0, "/cached/down": 0,
	} {
		got := text(t, getRaw(t, p, path, "Authorization: mine", "Cookie: a=mine", "X-Request-Id: mine",
			"User-Agent: kept", "Origin: kept"))
		if strings.Count(got, "mine") != want || strings.Count(got, "kept") != 2 {
			t.Errorf("%s: got %s, want %d of the copied fields and both others", path, got, want)
		}
	}
	select {
	case got := <-mirrored:
		if strings.Contains(got, "mine") {
			t.Errorf("the mirror got %s", got)
		}
	case <-time.After(time.Minute):
		t.Error("the mirror got no request")
	}
}

func TestTheProxyReadsStandardFieldsThatAListenerHidesFromBackends(t *testing.T) {
	t.Parallel()
	p := proxytest.Start(t, All, `trusted: [127.0.0.0/8]
listeners: { web: { bind: "127.0.0.1:1", filters: [headers: { request: { remove: [accept-encoding, "x-*"] } }] } }
routes: [{ filters: [headers: { response: { set: { x-seen: "{client} {header.accept-encoding}" } } }], respond: {} }]
`)
	if got := getRaw(t, p, "/", "Accept-Encoding: br", "X-Forwarded-For: 192.0.2.1").Header.Get("X-Seen"); got != "192.0.2.1 br" {
		t.Errorf("got %q", got)
	}
}
