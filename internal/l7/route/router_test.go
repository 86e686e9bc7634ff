package route

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/l7"
)

// routerOf compiles a document. It may use the pools app and other, and filters that only declare a role.
func routerOf(t *testing.T, document string) (*Router, *config.Config) {
	t.Helper()
	filters := map[string]func(config.Node) error{}
	for name, role := range map[string]config.Role{
		"guard": config.Authorizes | config.AddsNoRights, "limit": config.AddsNoRights, "grant": 0, "move": config.RewritesPath,
		"login": config.Authorizes | config.Authenticates, "rate": config.LimitsRate | config.AddsNoRights,
	} {
		filters[name] = func(n config.Node) error { n.Declare(role); return nil }
	}
	document = strings.ReplaceAll(document, "\n\t", " ") + `
pools: { app: { backends: ["127.0.0.1:3"] }, other: { backends: ["127.0.0.1:4"] } }`
	c, err := config.Parse([]byte(strings.ReplaceAll(document, "\t", "")), config.Options{Filters: filters})
	if err != nil {
		t.Fatal(err)
	}
	x, err := NewRouter(c, nil)
	if err != nil {
		t.Fatal(err)
	}
	return x, c
}

// requestOf parses a text such as "POST /a|host: b|x: 1". The method is optional. The names client, sni and listener
// describe the connection.
func requestOf(text string) (*l7.Session, h1.Authority) {
	lines := strings.Split(text, "|")
	s := sessionOf("GET", "a.example", lines[0])
	r := s.Request
	r.Listener, r.Client = "web", netip.MustParseAddrPort("192.0.2.1:1")
	if method, target, ok := strings.Cut(lines[0], " "); ok {
		r.Method, r.Target = method, target
	}
	for _, line := range lines[1:] {
		switch name, value, _ := strings.Cut(line, ": "); name {
		case "host":
			r.Host = value
		case "upgrade":
			r.Upgrade = value
		case "client":
			r.Client = netip.MustParseAddrPort(value + ":1")
		case "sni":
			r.ServerName = value
		case "listener":
			r.Listener = value
		default:
			r.Header.Add(name, value)
		}
	}
	host, _ := h1.ParseAuthority(r.Host)
	return s, host
}

// These results of a selection stand in place of a route's position.
const (
	noRoute  = -1
	rejected = -2
)

func expectRoutes(t *testing.T, routes string, requests map[string]int) {
	t.Helper()
	expectRoutesOn(t, "", routes, requests)
}

// expectRoutesOn checks the position of the route that each request gets on a listener with more settings.
func expectRoutesOn(t *testing.T, settings, routes string, requests map[string]int) {
	t.Helper()
	x, c := routerOf(t, `listeners: { web: { bind: "127.0.0.1:1"`+settings+" } }\nroutes: [ "+routes+" ]")
	for _, l := range c.Listeners {
		table, err := x.Table(l)
		if err != nil {
			t.Fatal(err)
		}
		for request, want := range requests {
			s, host := requestOf(request)
			rule, err := table.Select(s, host, l.Normalize, new(Host))
			got := noRoute
			if err != nil {
				got = rejected
			} else if rule != nil {
				got = rule.Position
			}
			if got != want {
				t.Errorf("%.60s: got route %d (%v), want %d of %s", request, got, err, want, routes)
			}
		}
	}
}

func TestAListenerHasOnlyItsOwnRoutes(t *testing.T) {
	x, c := routerOf(t, `listeners: { web: { bind: "127.0.0.1:1" }, staff: { bind: "127.0.0.1:2" } }
routes: [ { match: { listener: staff, path: /a }, pool: other }, { pool: app } ]`)
	for _, l := range c.Listeners {
		table, err := x.Table(l)
		if want := map[string]int{"web": 1, "staff": 2}[l.Name]; err != nil || len(table.Routes) != want {
			t.Errorf("%s: got %+v, %v, want %d routes", l.Name, table, err, want)
		}
	}
	s, _ := requestOf("/|x-forwarded-for: 10.0.0.1")
	if h := x.Receive(s.Request).Request.Header; len(h) > 0 {
		t.Errorf("routes see the forged fields %v", h)
	}
}
