package route

import (
	"net/url"
	"path"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// resources has the path of the resource that real servers find for a target, with
// escapes; "" if the server rejects the target.
var resources = map[string]func(target string) string{
	"nginx, Go's FileServer": func(target string) string { return escapePath(cleanPath(decodePath(target))) },
	"WSGI, object stores":    func(target string) string { return escapePath(decodePath(target)) },
	"a server on Windows": func(target string) string {
		return escapePath(cleanPath(strings.ReplaceAll(decodePath(target), `\`, "/")))
	},
	"Go's ServeMux": func(target string) string { // %2F is a part of a name, and other paths are redirected
		if cleanPath(target) != target {
			return ""
		}
		segments := strings.Split(target, "/")
		for i := range segments {
			segments[i] = url.PathEscape(decodePath(segments[i]))
		}
		return strings.Join(segments, "/")
	},
	"a servlet container": func(target string) string {
		segments := strings.Split(strings.ReplaceAll(target, `\`, "/"), "/")
		for i := range segments {
			segments[i], _, _ = strings.Cut(segments[i], ";")
		}
		return escapePath(cleanPath(decodePath(strings.Join(segments, "/"))))
	},
	"new URL(target, base)": func(target string) string {
		u, err := url.Parse("http:" + strings.ReplaceAll(target, `\`, "/"))
		if err != nil || u.Host == "" {
			return ""
		}
		return escapePath(cleanPath(decodePath(u.EscapedPath())))
	},
}

func decodePath(p string) string { p, _ = url.PathUnescape(p); return p }

func escapePath(p string) string { return (&url.URL{Path: p}).EscapedPath() }

// cleanPath is path.Clean, but keeps a slash at the end.
func cleanPath(p string) string {
	c := path.Clean("/" + p)
	if last := p[strings.LastIndexByte(p, '/')+1:]; c != "/" && (last == "" || last == "." || last == "..") {
		c += "/"
	}
	return c
}

// A pool never serves a resource that a route with other filters protects, whatever the
// spelling of the path and whatever server the backend is.
func TestNoBackendServesAResourceOfAnotherRoute(t *testing.T) {
	served := 0
	rapid.Check(t, func(t *rapid.T) {
		l := drawListener(t)
		target := drawSpelling(t, drawPath(t))
		route, err := l.selectRoute(sessionOf("GET", "a.example", target))
		if err != nil || route == nil || route.respondsItself() {
			return
		}
		served++
		if l.normalize {
			target = urlpath.Normal(target)
		}
		for server, resourceOf := range resources {
			resource := resourceOf(target)
			if resource == "" {
				continue
			}
			k := lookup{
				session: sessionOf("GET", "a.example", resource), host: "a.example", path: urlpath.DecodeEscapes(resource, urlpath.Visible),
			}
			if owner := l.index.firstRule(&k); owner == nil || owner.respondsItself() ||
				has(owner, "basic_auth") && !has(route, "basic_auth") || has(route, "headers") && !has(owner, "headers") {
				t.Fatalf("%s has route %+v, and %s finds %s, which has %+v", target, route.Config.Match, server, resource, owner)
			}
		}
	})
	if served == 0 {
		t.Error("no request reached a pool")
	}
}

// Java servers write a session ID into the path of a client's first requests.
func TestAmbiguousPathsGetTheStricterRoute(t *testing.T) {
	var routes []*Rule
	for _, c := range []config.Route{
		{Pool: "app", Match: matching(config.Conditions{Path: []string{"/login"}}), Filters: []config.FilterSpec{{Name: "rate_limit"}}},
		{Pool: "app", Match: matching(config.Conditions{Path: []string{"/partner/"}}), Filters: []config.FilterSpec{{Name: "headers"}}},
		{Pool: "other", Match: matching(config.Conditions{Path: []string{"/other/"}}), Filters: []config.FilterSpec{{Name: "rate_limit"}}},
		{Pool: "app"},
	} {
		var roles []config.Role
		for _, f := range c.Filters {
			roles = append(roles, map[string]config.Role{"rate_limit": config.AddsNoRights}[f.Name])
		}
		r, err := NewRule(&c, len(routes), roles, nil)
		if err != nil {
			t.Fatal(err)
		}
		routes = append(routes, r)
	}
	index, err := NewTable(routes)
	if err != nil {
		t.Fatal(err)
	}
	l := &testListener{index: index}
	for target, want := range map[string]int{ // index of the route; -1: the request is rejected
		"/login;jsessionid=1": 0, "/x/..%2Flogin": 0, "/login/..%2Fx": 0, "//login/x": 0,
		"/cart;jsessionid=1": 3, "/partner/x%2Fy": 1, "/other/x;y": 2,
		"/partner/..%2Fx": -1, "/x/..%2Fpartner/": -1, "/x/..%2Fother/": -1,
	} {
		got, err := l.selectRoute(sessionOf("GET", "a.example", target))
		if want < 0 && err == nil || want >= 0 && (err != nil || got != routes[want]) {
			t.Errorf("%s: got %+v, %v; want route %d", target, got.Config.Match, err, want)
		}
	}
}

// All spellings of a host and a path have the route of the canonical spelling, or are
// rejected. If some backends read a spelling as a path that needs a password, so does the
// request.
func TestAllSpellingsOfAPathHaveTheSameRoute(t *testing.T) {
	chosen := 0
	rapid.Check(t, func(t *rapid.T) {
		l := drawListener(t)
		target := drawSpelling(t, drawPath(t))
		host := rapid.SampledFrom([]string{"a.example", "A.Example", "a.example.", "a.example:80", "A.EXAMPLE.:8080"}).Draw(t, "host")
		want, _ := l.selectRoute(sessionOf("GET", "a.example", urlpath.Canonical(target)))
		got, err := l.selectRoute(sessionOf("GET", host, target))
		if err != nil {
			return // the request is rejected
		}
		stricter := got != nil && want != nil && has(got, "basic_auth") && len(want.appliedFilters) == 0
		if got != want && !stricter {
			t.Fatalf("%s%s has route %+v, %s has %+v", host, target, got, urlpath.Canonical(target), want)
		}
		chosen++
	})
	if chosen == 0 {
		t.Error("all requests were refused")
	}
}

func TestARequestIsRejectedUnlessOneRouteCoversAllItsReadings(t *testing.T) {
	for routes, requests := range map[string]map[string]int{
		`{ match: { path: /a }, filters: [guard], pool: app }, { pool: app }`:                          {"/a;x": 0, "*;/../a": 1, tangledPath: rejected},
		`{ match: { path: /a }, filters: [guard], pool: app }, { filters: [limit], pool: app }`:        {"/a;x": rejected},
		`{ match: { path: /a }, filters: [grant, guard], pool: app }, { filters: [grant], pool: app }`: {"/a;x": 0},
		`{ match: { path: /a }, pool: other }, { pool: app }`:                                          {"/a;x": 1, tangledPath: 1},
		`{ pool: app, match: { path: /a } }`:                                                           {"/a/x;y": 0, "/a/..%2Fx": rejected, "/x": noRoute},
		`{ pool: app, match: { not: { path: /a } } }`:                                                  {"/a;x": rejected},
		`{ pool: app, match: { not: { query: { a: "1" } } } }`:                                         {"/?b;c": 0, "/?b;a=1": rejected},
		`{ match: { path: /a }, respond: { status: 403 } }, { pool: app }`:                             {"/a;x": rejected, "/a/..%2Fx": 0},
		`{ match: { path: /a }, redirect: { path: /b } }, { pool: app }`:                               {"/a;x": rejected, "/a/..%2Fx": 0},
		`{ match: { path: /a }, filters: [guard], respond: { status: 200 } }, { pool: app }`:           {"/a;x": rejected},
		`{ match: { path: /a, query: { b: "1" } }, filters: [grant], pool: app }, { pool: app }`:       {"/a;x?c;b=1": rejected},
		`{ match: { header: { x-a: "1" } }, filters: [guard], pool: app }, { pool: app }`:              {"/|x.a: 1": 0, "/|x.a: 2": 1},
		`{ match: { cookie: { a: "1" } }, pool: app }, { filters: [guard], pool: app }`:                {"/|cookie: a=1; a=2": 1},
		`{ filters: [move], pool: app }`:                                                               {"/a/..%2Fx": rejected, "/a/../x": 0, "/a%2Fx": 0},
	} {
		expectRoutes(t, routes, requests)
	}
	expectRoutesOn(t, ", filters: [move]", `{ pool: app }`, map[string]int{"/a/..%2Fx": rejected})
	const closed = `{ match: { path: /a }, respond: { status: 403 } }, { pool: app }`
	expectRoutesOn(t, ", normalize: false", closed, map[string]int{"/a/../x": rejected})
	expectRoutesOn(t, ", normalize: true", closed, map[string]int{"/a/../x": 1})
}

// Routes without a pool may serve different folders, for example.
func TestARequestNeverSwitchesBetweenRoutesWithoutAPool(t *testing.T) {
	open := &Rule{Config: &config.Route{}}
	guarded := &Rule{Config: &config.Route{}, appliedFilters: []appliedFilter{{"guard", "", config.AddsNoRights, false}}}
	if got := open.stricterOf(guarded); got != nil {
		t.Errorf("got %+v", got)
	}
}

// testListener has the routes of a listener.
type testListener struct {
	index     *Table
	normalize bool
}

func (l *testListener) selectRoute(s *l7.Session) (*Rule, error) {
	host, _ := h1.ParseAuthority(s.Request.Host)
	return l.index.Select(s, host, l.normalize, new(Host))
}

func has(r *Rule, filter string) bool {
	return slices.ContainsFunc(r.appliedFilters, func(f appliedFilter) bool { return f.name == filter })
}

func sessionOf(method, host, target string) *l7.Session {
	return &l7.Session{Request: &l7.Request{Method: method, Scheme: "https", Host: host, Target: target}}
}

// drawPath draws a path of few names, so that it often matches a route.
func drawPath(t *rapid.T) string {
	return rapid.StringMatching(`(/(a|b|@c|d~)){1,4}/?`).Draw(t, "path")
}

// drawSpelling returns another spelling of a path.
func drawSpelling(t *rapid.T, p string) string {
	separators := rapid.SampledFrom([]string{"/", "/", "/", "/", "//", "/./", "/x/../", "/a/../",
		"/b/%2e%2E/", "%2f", "%2Fa%2F..%2F", `\`, "%5C", ";v=1/", "/..;/", ";/", "/;/"})
	names := rapid.SampledFrom([]string{"", "", "", "%61", "%62", "..", "%2E.", ";a=b", "%3B"})
	var b strings.Builder
	if rapid.IntRange(0, 5).Draw(t, "host in front") == 0 {
		b.WriteString("//a")
	}
	for i, c := range p {
		if c != '/' {
			b.WriteRune(c)
			continue
		}
		separator := separators.Draw(t, "separator")
		if i == 0 && b.Len() == 0 && separator[0] != '/' {
			separator = "/"
		}
		b.WriteString(separator)
		if name := names.Draw(t, "name"); name != "" && i > 0 {
			b.WriteString(name)
		}
	}
	return b.String()
}

// drawListener draws a listener with up to 6 routes.
func drawListener(t *rapid.T) *testListener {
	l := &testListener{normalize: rapid.Bool().Draw(t, "normalize")}
	var routes []*Rule
	for range rapid.IntRange(1, 6).Draw(t, "routes") {
		c := &config.Route{Pool: "app", Match: matching(config.Conditions{
			Path: []string{rapid.SampledFrom([]string{"", "", "/", "/a", "/a/", "/b", "/a/b",
				"/@c", "/%40c/", "/d%7E", "=/a", "=/b/a", "~/b", "~^/a.*b$"}).Draw(t, "match.path")},
			Host:   rapid.SampledFrom([][]string{nil, nil, {"a.example"}, {"*.example"}, {"b.example"}}).Draw(t, "match.host"),
			Method: rapid.SampledFrom([][]string{nil, nil, nil, {"GET"}, {"POST"}}).Draw(t, "match.method"),
		})}
		if path := rapid.SampledFrom([]string{"", "", "", "/a", "/%40c/", "=/b/a", "~/b"}).Draw(t, "match.not.path"); path != "" {
			c.Match.Not = []config.Conditions{{Path: []string{path}}}
		}
		switch rapid.IntRange(0, 7).Draw(t, "answer") {
		case 0:
			c.Respond = &config.Respond{Status: 401}
		case 1:
			c.Redirect = &config.Redirect{Scheme: "https"}
		case 2:
			c.Redirect = &config.Redirect{Path: "/a"}
		}
		r, err := NewRule(c, len(routes), nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.appliedFilters = rapid.SampledFrom([][]appliedFilter{nil, nil, {{"basic_auth", "users", config.AddsNoRights, false}},
			{{"headers", "a password for the backend", 0, false}}}).Draw(t, "filters")
		routes = append(routes, r)
	}
	var err error
	l.index, err = NewTable(routes)
	if err != nil {
		t.Fatal(err)
	}
	return l
}
