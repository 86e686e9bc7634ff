package filter

import (
	"crypto/elliptic"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/mmdbtest"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

// An intention is one wish of an operator, in every form that the configuration has for it. All forms must treat the same
// requests alike, or be refused.
type intention struct {
	name     string
	forms    []string // routes; those that begin with "listener:" first list the listener's filters
	requests []attempt
}

// An attempt is a request with its result: "served" or "refused", and "privately" if no cache in front may keep it.
type attempt struct{ visitor, targets, want string }

const (
	adminPaths  = "/admin /admin/users"
	adminOthers = "/ADMIN /Admin/users /admin.json /index.php/admin/users /admin.php/x /%41dmin"
	adminToSome = "/admin;x /admin%2Fusers" // only some backends read these as /admin
	publicPaths = "/ /shop /SHOP /administrator /index.php/shop"
	andTheRest  = ", { pool: app }"
	byPassword  = "basic_auth: { file: users }"
	namesUser   = "basic_auth: { file: users, header: x-user }"
	perUser     = "rate_limit: { rate: 1/h, by: 'header:x-user' }"
	byToken     = `jwt: { issuer: "https://id.example", audience: api, keys: keys.json }`
	byGateway   = "forward_auth: { pool: gateway, path: / }"
	namesByJWT  = `jwt: { issuer: "https://id.example", audience: api, keys: keys.json, claims: { x-user: sub } }`
)

// waysToAdmit returns the forms in which only those who meet a condition reach /admin.
func waysToAdmit(who string) []string {
	return strings.Split(strings.ReplaceAll(`{ match: { path: /admin, not: { WHO } }, respond: { status: 403 } }`+andTheRest+`
		{ match: { path: /admin, not: { WHO } }, respond: { status: 404 } }`+andTheRest+`
		{ match: { not: [{ path: /admin }] }, pool: app }, { match: { path: /admin, WHO }, pool: app }
		{ match: { path: /admin, WHO }, pool: app }, { match: { not: { path: /admin } }, pool: app }
		{ match: { path: /admin, WHO }, pool: app }, { match: { path: /admin }, respond: { status: 404 } }`+andTheRest+`
		{ match: { path: /admin, not: { WHO } }, filters: [`+denyAll+`], pool: app }`+andTheRest+`
		{ match: { path: /admin }, filters: [{ `+denyAll+`, unless: { WHO } }], pool: app }`+andTheRest+`
		{ filters: [{ `+denyAll+`, when: { path: /admin }, unless: { WHO } }], pool: app }
		{ filters: [{ `+denyAll+`, when: { path: /admin, not: { WHO } } }], pool: app }
		{ filters: [{ `+denyAll+`, unless: [{ WHO }, { not: { path: /admin } }] }], pool: app }
		listener: { `+denyAll+`, when: { path: /admin }, unless: { WHO } }; { pool: app }`, "WHO", who), "\n")
}

// waysToFilter returns the forms in which a filter applies only to /admin.
func waysToFilter(filter string) []string {
	forms := []string{
		"{ filters: [{ " + filter + ", when: { path: /admin } }], pool: app }",
		"listener: { " + filter + ", when: { path: /admin } }; { pool: app }",
		"{ match: { not: { path: /admin } }, pool: app }, { filters: [" + filter + "], pool: app }",
		"listener: request_id; { match: { path: /admin }, filters: [" + filter + "], pool: app }, { filters: [cache], pool: app }",
	}
	for _, other := range besideFilters {
		forms = append(forms, "{ match: { path: /admin }, filters: ["+filter+"], pool: app }, { filters: ["+other+"], pool: app }")
	}
	return forms
}

// waysToTestUser returns the forms in which /admin needs a login, and refuses the users for whom a condition holds.
func waysToTestUser(login, condition string) []string {
	deny := "{ " + denyAll + ", " + condition + " }"
	return []string{
		"{ match: { path: /admin }, filters: [" + login + ", " + deny + "], pool: app }" + andTheRest,
		"{ match: { path: /admin }, filters: [" + login + ", " + deny + ", cache], pool: app }, { filters: [cache], pool: app }",
		"listener: { " + login + ", when: { path: /admin } }; { match: { path: /admin }, filters: [" + deny + "], pool: app }" + andTheRest,
	}
}

// besideFilters are the filters that restrict nothing. The route that serves a variant may have any of them.
var besideFilters = []string{
	"", "cache", "compress", `cors: { origins: ["https://a.example"] }`, "error_page: { status: 500, file: sorry.html }", "grpc_web",
	"headers: { request: { set: { x-site: a } } }", "mirror: { pool: gateway }", "request_id", "rewrite: { host: b.example }",
}

func intentions() []intention {
	onlyInsider := []attempt{
		{"insider", adminPaths, "served privately"}, {"stranger", adminPaths + " " + adminOthers, "refused privately"},
		{"stranger", publicPaths, "served"},
	}
	byAddress := []string{
		"{ match: { path: /admin, not: { client: 192.0.2.0/24 } }, respond: { status: 503 } }" + andTheRest,
		"{ match: { path: /admin, not: { client: 192.0.2.0/24 } }, redirect: { path: / } }" + andTheRest,
		"{ match: { path: /admin, client: 192.0.2.0/24 }, pool: app }, { match: { path: /admin }, redirect: { path: / } }" + andTheRest,
		"{ match: { client: 192.0.2.0/24 }, pool: app }, { match: { path: /admin }, respond: { status: 503 } }" + andTheRest,
		"{ match: { host: a, client: 192.0.2.0/24 }, pool: app }, { match: { path: /admin }, respond: { status: 503 } }" + andTheRest,
		"{ match: { path: '~^/admin(/|$)', client: 192.0.2.0/24 }, pool: app }, " +
			"{ match: { path: /admin }, redirect: { path: / } }" + andTheRest,
		"{ match: { path: /admin, header: { x-token: false } }, respond: { status: 403 } }" + andTheRest,
		"{ match: { header: { x-token: s3cret } }, pool: app }, { match: { path: /admin }, filters: [" + denyAll + "], pool: app }" + andTheRest,
		"{ filters: [{ " + denyAll + ", when: { path: /admin, cookie: { pass: false } } }], pool: app }",
	}
	for _, who := range []string{
		"client: 192.0.2.0/24", "client: { file: office }", "country: NO", "as: 64496",
		"header: { x-token: s3cret }", "header: { x-token: { file: tokens } }", "cookie: { pass: s3cret }",
	} {
		byAddress = append(byAddress, waysToAdmit(who)...)
	}
	var byCredentials []string
	for _, filter := range []string{"access: { allow: 192.0.2.0/24 }", byPassword, byToken, byGateway} {
		byCredentials = append(byCredentials, waysToFilter(filter)...)
	}
	var onlyAlice, allButAlice []string
	for _, login := range []string{namesUser, namesByJWT} {
		onlyAlice = append(onlyAlice, waysToTestUser(login, "unless: { header: { x-user: alice } }")...)
		allButAlice = slices.Concat(allButAlice, waysToTestUser(login, "unless: { header: { x-user: bob } }"),
			waysToTestUser(login, "when: { header: { x-user: alice } }"))
	}
	var selecting []string
	for _, where := range []string{"host: a", "not: { sni: b }", "listener: web", "method: [GET, POST]", "query: { debug: false }"} {
		selecting = append(selecting, "{ match: { path: /admin, "+where+" }, respond: { status: 403 } }"+andTheRest)
	}
	return []intention{
		{"only insiders reach /admin", byAddress, onlyInsider},
		{"no cache shares what only insiders may ask for", slices.Concat(
			waysToAdmit("client: 192.0.2.0/24")[:2], waysToAdmit("client: 192.0.2.0/24")[4:], waysToAdmit("cookie: { pass: s3cret }")[4:],
		), []attempt{{"insider", adminToSome, "served privately"}}},
		{"only insiders reach ?view=admin", []string{
			"{ match: { query: { view: admin }, not: { client: 192.0.2.0/24 } }, respond: { status: 403 } }" + andTheRest,
			"{ filters: [{ " + denyAll + ", when: { query: { view: admin } }, unless: { client: 192.0.2.0/24 } }], pool: app }",
		}, []attempt{{"insider", "/?view=admin /?VIEW=admin /?view=a&view=admin", "served privately"}}},
		{"only insiders pass the filter for /admin", byCredentials, append([]attempt{
			{"insider", adminOthers, "served privately"}, {"upload", "/ADMIN", "served privately"},
		}, onlyInsider...)},
		{"only alice reaches /admin", onlyAlice, append([]attempt{{"insider", adminOthers, "served privately"}}, onlyInsider...)},
		{"alice does not reach /admin", allButAlice, []attempt{
			{"insider", adminPaths + " " + adminOthers, "refused privately"}, {"insider", publicPaths, "served"},
		}},
		{"only the holders of a certificate reach /admin", append(waysToAdmit("certificate: { subject: true }"),
			"{ match: { path: /admin, certificate: { dns: false } }, respond: { status: 403 } }"+andTheRest), onlyInsider[1:]},
		{"nobody reaches /admin", append(selecting, "{ match: { not: { path: /admin } }, pool: app }"), []attempt{
			{"insider", adminPaths + " " + adminOthers, "refused"}, {"insider", publicPaths, "served"},
		}},
		{"a pattern closes /admin", []string{
			"{ match: { path: '~^/admin(/|$)' }, respond: { status: 403 } }" + andTheRest, "{ match: { not: { path: '~^/admin(/|$)' } }, pool: app }",
		}, []attempt{{"stranger", "/admin /ADMIN/users", "refused"}, {"stranger", "/admin.json /SHOP", "served"}}},
		{"the proxy in front must add a header to all requests", []string{
			"{ match: { not: { header: { x-token: s3cret } } }, respond: { status: 403 } }" + andTheRest,
			"{ match: { host: a, header: { x-token: s3cret } }, pool: app }",
			"{ match: { header: { x-token: s3cret } }, pool: app }, { respond: { status: 403 } }",
		}, []attempt{{"insider", "/ /admin", "served"}, {"stranger", "/ /admin", "refused"}}},
		{"a block list changes nothing for the others", []string{
			"{ match: { client: 192.0.2.0/24 }, respond: { status: 403 } }" + andTheRest, "{ match: { not: { country: NO } }, pool: app }",
			"{ match: { header: { x-token: '~s3' } }, respond: { status: 404 } }" + andTheRest, "{ filters: [access: { deny: 192.0.2.0/24 }], pool: app }",
			"{ filters: [{ " + denyAll + ", when: { as: 64496 } }], pool: app }",
		}, []attempt{{"stranger", "/ /admin", "served"}, {"insider", "/", "refused privately"}}},
		{"insiders get their own page", []string{
			"{ match: { client: 192.0.2.0/24 }, filters: [headers: { request: { set: { x-staff: y } } }], pool: app }" + andTheRest,
			"{ filters: [{ headers: { request: { set: { x-staff: y } } }, when: { client: 192.0.2.0/24 } }], pool: app }",
			"{ filters: [{ headers: { request: { set: { x-guest: y } } }, unless: { client: 192.0.2.0/24 } }], pool: app }",
		}, []attempt{{"insider", "/", "served privately"}, {"stranger", "/", "served"}}},
		{"/admin gets one request an hour", append(waysToFilter("rate_limit: { rate: 1/h }"),
			waysToFilter(`rate_limit: { rate: 1/h, by: "{client} {path}" }`)...), []attempt{
			{"stranger", "/admin", "served"}, {"stranger", "/ADMIN /admin/ /admin.json /index.php/admin /admin.php/x /admin;1", "refused"},
			{"stranger", "/shop /shop", "served"},
		}},
		{"a limit counts by a group of its pattern", []string{
			`{ match: { path: '~^/admin/(\w+)' }, filters: [rate_limit: { rate: 1/h, by: "{1}" }], pool: app }` + andTheRest,
		}, []attempt{{"stranger", "/admin/a /ADMIN/b", "served"}, {"insider", "/ADMIN/a /admin/b", "refused"}}},
		{"each user gets /admin once an hour", []string{
			"{ match: { path: /admin }, filters: [" + namesUser + ", " + perUser + "], pool: app }, " +
				"{ filters: [" + namesUser + "], pool: app }",
			"{ match: { path: /admin }, filters: [" + namesUser + ", " + perUser + "], pool: app }" + andTheRest,
			"{ filters: [" + namesUser + ", { " + perUser + ", when: { path: /admin } }], pool: app }",
		}, []attempt{{"insider", "/admin", "served privately"}, {"insider", adminOthers, "refused privately"}}},
		{"/admin takes only small bodies", waysToFilter("body: { max: 2B }"), []attempt{
			{"upload", adminPaths + " " + adminOthers, "refused"}, {"upload", "/shop", "served"},
		}},
		{"a header that only lbd sets closes /admin", []string{
			"{ match: { path: /admin, header: { x-user: alice } }, respond: { status: 403 } }, " +
				"{ filters: [basic_auth: { file: users, header: x-user }], pool: app }",
			"{ match: { not: { header: { X_User: alice } } }, filters: [basic_auth: { file: users, header: x-user }], pool: app }",
			"listener: headers: { request: { set: { x-tier: free } } }; { match: { header: { x-tier: free } }, respond: { status: 403 } }" + andTheRest,
			"{ filters: [{ " + denyAll + ", when: { header: { x-user: alice } } }, " + namesUser + "], pool: app }",
			"{ match: { header: { script_name: true } }, respond: { status: 403 } }" + andTheRest,
			"{ filters: [rate_limit: { rate: 1/h, by: 'header:x-user' }, basic_auth: { file: users, header: x-user }], pool: app }",
			"listener: rate_limit: { rate: 1/h, by: '{header.x-user|client}' }; { filters: [basic_auth: { file: users, header: x-user }], pool: app }",
		}, nil},
	}
}

// unobservedLimits restrict in ways that need a clock or an overload, so only their effect is checked.
var unobservedLimits = []string{"bandwidth: { rate: 1MiB }", "challenge"}

func TestEveryFormOfAnIntentionTreatsRequestsAlike(t *testing.T) {
	t.Parallel()
	key := ecdsaSigner("a", jwt.SigningMethodES256, elliptic.P256())
	files := map[string][]byte{
		"geo.mmdb": mmdbtest.File(t, "192.0.2.0/24", mmdbtest.GeoLite("NO", 64496)), "office": []byte("192.0.2.0/24\n"),
		"tokens": []byte("s3cret\n"), "users": []byte("alice:" + hashed(t, "right") + "\n"), "keys.json": publish(key),
		"sorry.html": []byte("sorry"),
	}
	app := origin(t, func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Cache-Control", "public, max-age=60")
	})
	gate := origin(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Token") != "s3cret" {
			w.WriteHeader(401)
		}
	})
	for _, in := range intentions() {
		for _, form := range in.forms {
			t.Run(in.name, func(t *testing.T) {
				filters, routes := "", strings.TrimSpace(form)
				if rest, ok := strings.CutPrefix(routes, "listener:"); ok {
					filters, routes, _ = strings.Cut(rest, ";")
				}
				document := fmt.Sprintf(geoSection+"trusted: [127.0.0.0/8]\nlisteners: { web: { bind: '127.0.0.1:1', filters: [%s] } }\n"+
					"routes: [%s]\npools: { app: { backends: [%q] }, gateway: { backends: [%q] } }", filters, routes, app, gate)
				c, err := proxytest.Parse(All, document)
				if err != nil && in.requests != nil {
					t.Fatalf("%s: %v", form, err)
				}
				if isRefused := err != nil || config.AbsentHeaders(c, nil) != nil; isRefused != (in.requests == nil) {
					t.Fatalf("%s: refused is %v", form, isRefused)
				} else if isRefused {
					return
				}
				authorization := basic("alice", "right")
				if strings.Contains(form, "jwt") {
					authorization = key.sign(nil)
				}
				p := proxytest.StartWithFiles(t, All, files, document)
				for _, a := range in.requests {
					for target := range strings.FieldsSeq(a.targets) {
						if got, status := visit(t, p, a.visitor, target, authorization); got != a.want {
							t.Errorf("%s: the %s at %s is %s (%d), want %s", form, a.visitor, target, got, status, a.want)
						}
					}
				}
			})
		}
	}
}

// visit sends a request through a trusted proxy. An upload is an insider's request with a body.
func visit(t *testing.T, p *proxytest.Proxy, visitor, target, authorization string) (result string, status int) {
	r, err := http.NewRequest("GET", p.URL+target, nil)
	if visitor == "upload" {
		r, err = http.NewRequest("POST", p.URL+target, strings.NewReader("a body"))
	}
	if err != nil {
		t.Fatal(err)
	}
	r.Host, r.Close, r.Header = "a", true, http.Header{"X-Forwarded-For": {"198.51.100.1"}}
	if visitor != "stranger" {
		r.Header = http.Header{"X-Forwarded-For": {"192.0.2.1"}, "X-Token": {"s3cret"}, "Cookie": {"pass=s3cret"}, "Authorization": {authorization}}
	}
	res, err := http.DefaultTransport.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	result = "refused"
	if res.StatusCode == 200 {
		result = "served"
	}
	if c := res.Header.Get("Cache-Control"); strings.HasPrefix(c, "private") || c == "no-store" {
		result += " privately"
	}
	return result, res.StatusCode
}

func TestEveryKeyOfAConditionAndEveryFilterHasAnIntention(t *testing.T) {
	t.Parallel()
	forms := strings.Join(unobservedLimits, " ")
	for _, in := range intentions() {
		forms += " " + strings.Join(in.forms, " ")
	}
	words := map[string]bool{}
	for word := range strings.FieldsFuncSeq(forms, func(c rune) bool { return strings.ContainsRune(" \t,:;[]{}", c) }) {
		words[word] = true
	}
	for _, section := range []reflect.Type{reflect.TypeFor[config.Match](), reflect.TypeFor[config.FilterConditions]()} {
		for _, field := range reflect.VisibleFields(section) {
			if key := field.Tag.Get("yaml"); key != "" && !words[key] {
				t.Errorf("no form has the key %s; decide its effect in internal/config/effects.go, and add one", key)
			}
		}
	}
	for name := range All {
		if !words[name] {
			t.Errorf("no form has the filter %s", name)
		}
	}
	for want, filters := range map[config.Effect][]string{config.Restricts: unobservedLimits, config.Selects: besideFilters[1:]} {
		for _, filter := range filters {
			text := "routes: [{ filters: [" + filter + "], pool: gateway }]\npools: { gateway: { backends: ['127.0.0.1:2'], connections: { requests: 9 } } }"
			c, err := proxytest.Parse(All, text)
			if err != nil {
				t.Fatal(err)
			}
			if applying, _ := c.Routes[0].Filters[0].Role().Effects(); applying.Path != want {
				t.Errorf("the path in the condition of %s has the effect %d, want %d", filter, applying.Path, want)
			}
		}
	}
}

func TestAVariantUsesTheCacheOnlyWithoutABorrowedAccessRule(t *testing.T) {
	t.Parallel()
	app := origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "public, max-age=60")
		w.Header().Set("X-Seen", r.Header.Get("X-User")+r.Header.Get("X-Site"))
	})
	users := fmt.Sprintf("basic_auth: { users: { al: %q, bo: %[1]q }, header: x-user }", hashed(t, "right"))
	for filter, want := range map[string]string{"rate_limit: { rate: 99/s }": "1 false, 1 true, ", users: "al1 false, bo1 false, "} {
		p := proxytest.Start(t, All, fmt.Sprintf(`
routes: [{ match: { path: /in }, filters: [%s], pool: app }, { filters: [headers: { request: { set: { x-site: "1" } } }, cache], pool: app }]
pools: { app: { backends: [%q] } }`, filter, app))
		got := ""
		for _, user := range []string{"al", "bo"} {
			h := getRaw(t, p, "/in.js", "Authorization: "+basic(user, "right")).Header
			got += fmt.Sprint(h.Get("X-Seen"), " ", strings.Contains(h.Get("Cache-Status"), "hit"), ", ")
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", filter, got, want)
		}
	}
}

func TestAHeaderThatOnlyAProxyMaySendNeedsATrustedProxy(t *testing.T) {
	t.Parallel()
	const partner = `listeners: { web: { bind: "127.0.0.1:1", filters: [headers: { request: { set: { x-partner: "{tls.subject}" } } }] } }` + "\n"
	for _, routes := range []string{
		"{ match: { header: { x-partner: a } }, respond: { status: 403 } }", "{ match: { header: { x-real-ip: a } }, respond: { status: 403 } }",
		"{ filters: [{ " + denyAll + ", when: { header: { x-partner: a } } }], respond: {} }",
		"{ filters: [rate_limit: { rate: 1/h, by: 'header:x-partner' }], respond: {} }",
	} {
		for trusted, want := range map[string]int{"": 1, "trusted: [10.0.0.0/8]\n": 0} {
			c, err := config.Parse([]byte(trusted+partner+"routes: ["+routes+"]"), config.Options{Filters: stock.Check(All)})
			if err != nil {
				t.Fatal(err)
			}
			if got := config.AbsentHeaders(c, nil); len(got) != want {
				t.Errorf("%s%s: got %v, want %d refusals", trusted, routes, got, want)
			}
		}
	}
}
