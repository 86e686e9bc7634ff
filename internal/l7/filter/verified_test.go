package filter

import (
	"crypto/elliptic"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

const namesClaims = `jwt: { issuer: "https://id.example", audience: api, keys: keys.json, cookie: token, query: t,
  claims: { x-role: role, x-scope: scope, x-tenant: tenant } }`

// apiGateway is a proxy in front of the pools app and canary, which describe each request in the header X-Seen.
type apiGateway struct {
	*proxytest.Proxy
	t     *testing.T
	key   signer
	pools string
}

func startGateway(t *testing.T, document string) *apiGateway {
	backend := func(name string) string {
		return origin(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Cache-Control", "public, max-age=60")
			w.Header().Set("X-Pool", name)
			w.Header().Set("X-Seen", strings.Join([]string{r.RequestURI, r.Header.Get("Authorization"), r.Header.Get("Cookie")}, "|"))
			w.Header().Set("X-Edition", r.Header.Get("X-Edition"))
			w.Header()["X-Groups"] = r.Header["X-Asked"]
		})
	}
	g := &apiGateway{t: t, key: ecdsaSigner("a", jwt.SigningMethodES256, elliptic.P256())}
	g.pools = fmt.Sprintf("\npools: { app: { backends: [%q] }, canary: { backends: [%q] } }", backend("app"), backend("canary"))
	g.Proxy = proxytest.StartWithFiles(t, All, map[string][]byte{"keys.json": publish(g.key)}, document+g.pools)
	return g
}

func (g *apiGateway) token(claims jwt.MapClaims) string {
	return strings.TrimPrefix(g.key.sign(claims), "Bearer ")
}

func (g *apiGateway) get(target string, claims jwt.MapClaims, lines ...string) *http.Response {
	return getRaw(g.t, g.Proxy, target, append(lines, "Authorization: "+g.key.sign(claims))...)
}

func TestAConditionMatchesTheMembersOfAListAndOtherClaimsWhole(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "routes: [{ filters: ["+namesClaims+", { "+denyAll+
		", unless: [{ header: { x-role: [admin, 'cn=a,dc=b'] } }, { header: { x-scope: write } }] }], pool: app }]")
	for _, c := range []struct {
		claim string
		value any
		want  int
	}{
		{"role", "admin", 200}, {"role", []string{"x", "admin"}, 200},
		{"role", "cn=a,dc=b", 200}, {"role", []string{"x", "cn=a,dc=b"}, 200},
		{"role", "x,admin", 403}, {"role", "x admin", 403}, {"role", "admin ", 403}, {"role", "%61dmin", 403}, {"role", nil, 403},
		{"role", []string{"x,admin"}, 403}, {"role", []string{"cn=a", "dc=b"}, 403}, {"role", []any{[]string{"admin"}, "admin"}, 403},
		{"scope", "read write", 200}, {"scope", []string{"read", "write"}, 200},
		{"scope", "read,write", 403}, {"scope", "rewrite", 403}, {"scope", []string{"read write"}, 403},
	} {
		if got := g.get("/", jwt.MapClaims{c.claim: c.value}, "X-Role: admin").StatusCode; got != c.want {
			t.Errorf("%s %q: got %d, want %d", c.claim, c.value, got, c.want)
		}
	}
}

func TestAConditionMatchesTheMembersOfAGatewaysList(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "routes: [{ filters: [forward_auth: { pool: canary, path: /, copy: [x-groups] }, { "+denyAll+
		", unless: { header: { x-groups: admin } } }], pool: app }]")
	for lines, want := range map[string]int{
		"X-Asked: a, admin": 200, "X-Asked: admin\r\nX-Asked: b": 200, "X-Asked: admins": 403, "X-Groups: admin": 403,
	} {
		if got := getRaw(t, g.Proxy, "/", lines).StatusCode; got != want {
			t.Errorf("%q: got %d, want %d", lines, got, want)
		}
	}
}

func TestEachPlanHasItsLimit(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "routes: [{ filters: ["+namesClaims+`,
  { rate_limit: { rate: 3/h, by: "header:x-tenant" }, when: { header: { x-role: pro } } },
  { rate_limit: { rate: 1/h, by: "header:x-tenant" }, unless: { header: { x-role: pro } } }], pool: app }]`)
	for plan, want := range map[any]int{"pro": 3, "free": 1, nil: 1} {
		served := 0
		for range 5 {
			if g.get("/", jwt.MapClaims{"tenant": fmt.Sprint(plan), "role": plan}, "X-Role: pro").StatusCode == 200 {
				served++
			}
		}
		if served != want {
			t.Errorf("plan %v: %d requests were served, want %d", plan, served, want)
		}
	}
}

// The paths lead to the rule by its route, by a variant of that route's path, and by the index file of a directory.
func TestNobodyGetsWhatTheirTokenDoesNotGrant(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "index.html"), []byte("secret"), 0o644); err != nil {
		t.Fatal(err)
	}
	document := func(role string, onListener bool) string {
		common, own := "", namesClaims+", "
		if onListener {
			common, own = namesClaims, ""
		}
		return strings.NewReplacer("OWN", own, "DENY", denyAll, "ROLE", role, "DIR", dir).Replace(`
listeners: { web: { bind: "127.0.0.1:1", filters: [` + common + `] } }
routes:
  - match: { path: /admin }
    filters: [OWN{ DENY, when: { header: { x-role: banned } } }, { DENY, unless: { header: { x-role: ROLE } } }]
    pool: app
  - match: { path: =/index.html }
    filters: [OWN{ DENY, when: { header: { x-role: banned } } }, { DENY, unless: { header: { x-role: ROLE } } }]
    files: DIR
  - { match: { path: =/ }, files: DIR }
  - filters: [OWN{ headers: { request: { set: { x-edition: staff } } }, when: { header: { x-role: ROLE } } }, cache]
    split: { app: 1, canary: 0 }
    prefer: { canary: { header: { x-tenant: acme } } }`)
	}
	seed := testenv.Seed()
	random, granted := rand.New(rand.NewPCG(seed, 0)), "admin"
	oneOf := func(all ...string) string { return all[random.IntN(len(all))] }
	g := startGateway(t, document(granted, false))
	for i := range 600 {
		if i%50 == 49 {
			granted = oneOf("admin", "owner")
			g.Configure(document(granted, random.IntN(2) == 0) + g.pools)
		}
		roles := []string{oneOf("admin", "owner", "x,admin", "guest"), oneOf("guest", "guest", "banned")}[:random.IntN(3)]
		tenant, target := oneOf("acme", "other", "x,acme", ""), oneOf("/admin", "/ADMIN", "/admin.json", "/", "/index.html", "/a", "/b")
		var forged []string
		for range random.IntN(4) {
			forged = append(forged, oneOf("X-Role: ", "x_role: ", "X.Role: ", "X-Tenant: ", "X-Edition: ")+oneOf(granted, "acme", "staff"))
		}
		res := g.get(target, jwt.MapClaims{"role": roles, "tenant": tenant}, forged...)
		hasRole := slices.Contains(roles, granted)
		got, want := fmt.Sprint(res.StatusCode), "403"
		switch {
		case target == "/a" || target == "/b":
			got += " " + res.Header.Get("X-Pool") + " " + res.Header.Get("X-Edition")
			want = "200 " + map[bool]string{true: "canary ", false: "app "}[tenant == "acme"] + map[bool]string{true: "staff"}[hasRole]
		case hasRole && !slices.Contains(roles, "banned"):
			want = "200"
		}
		if isShared := res.StatusCode == 200 && !strings.HasPrefix(res.Header.Get("Cache-Control"), "private"); got != want || isShared {
			t.Fatalf("seed %d, request %d: %s with roles %q of tenant %q and %q, while %s is granted: got %q (%s), want %q, privately",
				seed, i, target, roles, tenant, forged, granted, got, res.Header.Get("Cache-Control"), want)
		}
		if _, err := io.Copy(io.Discard, res.Body); err != nil {
			t.Fatal(err)
		}
	}
}

func TestAPreferredPoolIgnoresStickyCookiesAndNeedsABackend(t *testing.T) {
	t.Parallel()
	routes := "routes: [{ filters: [" + namesClaims +
		"], split: { app: 1, canary: 0 }, prefer: { canary: { header: { x-tenant: acme } } } }]"
	g := startGateway(t, routes)
	g.Configure(routes + strings.ReplaceAll(g.pools, "{ backends", "{ sticky: { cookie: lb }, backends"))
	cookies := map[string]string{}
	for round := range 2 { // the second round sends the other tenant's cookie
		for _, c := range []struct{ tenant, other, want string }{{"acme", "b", "canary"}, {"b", "acme", "app"}} {
			res := g.get("/", jwt.MapClaims{"tenant": c.tenant}, "Cookie: "+[...]string{"a=b", cookies[c.other]}[round])
			if round == 0 {
				cookies[c.tenant], _, _ = strings.Cut(res.Header.Get("Set-Cookie"), ";")
			}
			if got := res.Header.Get("X-Pool"); got != c.want || round == 0 && cookies[c.tenant] == "" {
				t.Errorf("%s reaches %s with the cookie %q, want %s with a cookie", c.tenant, got, cookies[c.tenant], c.want)
			}
		}
	}
	before, _, _ := strings.Cut(g.pools, "canary:")
	g.Configure(routes + before + "canary: { discover: { file: /none } } }")
	if got := g.get("/", jwt.MapClaims{"tenant": "acme"}).Header.Get("X-Pool"); got != "app" {
		t.Errorf("without a backend in canary, acme reaches %q", got)
	}
}

func TestConditionsThatCannotWorkAreRefused(t *testing.T) {
	t.Parallel()
	const split = "split: { app: 9, canary: 1 }, prefer: "
	for route, want := range map[string]string{
		"filters: [{ " + denyAll + ", when: { header: { x-role: a } } }, " + namesClaims + "], pool: app": "no earlier filter verifies it",
		split + "{ canary: { header: { x-role: a } } } }, { filters: [" + namesClaims + "], pool: app":    "no earlier filter verifies it",
		"match: { header: { x-role: a } }, filters: [" + namesClaims + "], pool: app":                     "before any filter runs",
		"filters: [jwt: { issuer: a, audience: a, keys: k, query: 'a*' }], pool: app":                     "cannot carry a token",
	} {
		const pools = "pools: { app: { backends: ['10.0.0.1:1'] }, canary: { backends: ['10.0.0.2:1'] } }"
		c, err := proxytest.Parse(All, "routes: [{ "+route+" }]\n"+pools)
		if err == nil {
			err = config.AbsentHeaders(c, nil)
		}
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", route, err, want)
		}
	}
}

// Such a denial would never apply. A stored configuration that has one must still start.
func TestAnotherSpellingOfAVerifiedHeaderIsRefusedInEdits(t *testing.T) {
	t.Parallel()
	const denial = "{ " + denyAll + ", when: { header: { x_role: banned } } }"
	for _, filters := range []string{namesClaims + ", " + denial, denial + ", " + namesClaims} {
		c, err := proxytest.Parse(All, "routes: [{ filters: ["+filters+"], pool: app }]\npools: { app: { backends: ['10.0.0.1:1'] } }")
		if err != nil {
			t.Fatal(err)
		}
		if got := config.AbsentHeaders(c, nil); len(got) != 1 {
			t.Errorf("%s: got %v, want one refusal", filters, got)
		}
	}
}

func TestTheCacheSaysThatItCannotExplainAUsersKey(t *testing.T) {
	t.Parallel()
	const edit = "{ headers: { request: { set: { x-edition: staff } } }, when: { header: { x-role: staff } } }"
	for route, want := range map[string]bool{
		"cache], split: { app: 1, canary: 0 }, prefer: { canary: { header: { x-tenant: acme } } }": true,
		"cache], split: { app: 1, canary: 0 }, prefer: { canary: { header: { x-beta: a } } }":      false,
		edit + ", cache], pool: app": true,
	} {
		g := startGateway(t, "routes: [{ filters: ["+namesClaims+", "+route+" }]")
		e, err := g.ExplainCache(t.Context(), api.CacheQuery{Listener: "web", Scheme: "http", Host: "a", Target: "/", Method: "GET"})
		if err != nil || strings.Contains(e.Verdict, "verified user") != want {
			t.Errorf("%s: got %q, %v", route, e.Verdict, err)
		}
	}
}

func TestATokenMayComeFromACookieOrAParameter(t *testing.T) {
	t.Parallel()
	g := startGateway(t, `routes: [{ filters: [cors: { origins: "https://app.example", credentials: true }, `+namesClaims+"], pool: app }]")
	good, other := g.token(nil), g.token(jwt.MapClaims{"sub": "bob"})
	const webSocket = "\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13" +
		"\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ=="
	for head, want := range map[string]string{
		"GET /?a=1&t=GOOD&T=x&b;t=y&c":                           "200 /?a=1&c|Bearer GOOD|",
		"GET /?t=GOOD&t=GOOD\r\nAuthorization: Basic eA==":       "200 /|Bearer GOOD|",
		"GET /\r\nCookie: a=1; token=GOOD":                       "200 /|Bearer GOOD|a=1; token=GOOD",
		"GET /?t=GOOD\r\nCookie: token=OTHER; a=1":               "200 /|Bearer GOOD|a=1",
		"GET /\r\nCookie: token=x\r\nAuthorization: Bearer GOOD": "200 /|Bearer GOOD|",
		"GET /?t=GOOD&t=OTHER":                                   "400 ",
		"GET /?t=GOOD\r\nAuthorization: Bearer OTHER":            "400 ",
		"GET /\r\nCookie: token=GOOD\r\nCookie: token=OTHER":     "400 ",
		"GET /?t=x\r\nCookie: token=GOOD":                        "401 ",
		"GET /?T=GOOD":                                           "401 ",

		"GET /\r\nCookie: token=GOOD\r\nOrigin: http://evil":                     "200 /|Bearer GOOD|token=GOOD",
		"GET /\r\nCookie: token=GOOD\r\nOrigin: http://a" + webSocket:            "200 /|Bearer GOOD|token=GOOD",
		"GET /\r\nCookie: token=GOOD\r\nOrigin: https://app.example" + webSocket: "200 /|Bearer GOOD|token=GOOD",
		"GET /?t=GOOD\r\nOrigin: http://evil" + webSocket:                        "200 /|Bearer GOOD|",
		"GET /\r\nCookie: token=GOOD\r\nOrigin: http://evil" + webSocket:         "403 ",
		"GET /\r\nCookie: token=GOOD\r\nOrigin: http://a:81" + webSocket:         "403 ",
		"GET /\r\nCookie: token=GOOD\r\nOrigin: null" + webSocket:                "403 ",
		"POST /\r\nCookie: token=GOOD\r\nSec-Fetch-Site: same-site":              "403 ",
	} {
		sent := strings.NewReplacer("GOOD", url.QueryEscape(good), "OTHER", other).Replace(head)
		line, fields, _ := strings.Cut(sent+"\r\nHost: a", "\r\n")
		res := sendHead(t, g.Addr, line+" HTTP/1.1\r\n"+fields)
		if got := fmt.Sprint(res.StatusCode, " ", strings.ReplaceAll(res.Header.Get("X-Seen"), good, "GOOD")); got != want {
			t.Errorf("%q: got %q, want %q", head, got, want)
		}
	}
}
