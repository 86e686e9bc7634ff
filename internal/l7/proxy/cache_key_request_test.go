package proxy

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Two routes can send different requests for one URL, for example to clients of an internal
// network.
func TestRoutesThatEditRequestsDifferentlyShareNoResponse(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send(message("200 OK", "Cache-Control: max-age=60\r\n", "for "+field(head, "x-zone")))
		}
	})
	zone := l7.Filter{Upstream: func(_ *l7.Session, r *l7.Request) error { r.Header.Set("X-Zone", "staff"); return nil }}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"cache": cacheFilter(nil), "zone": zone}}, fmt.Sprintf(`
cache: { memory: 64MiB }
listeners: { web: { bind: "127.0.0.1:0" } }
routes:
  - { match: { header: { x-staff: "1" } }, filters: [{ zone: {} }, { cache: {} }], pool: app }
  - { filters: [{ cache: {} }], pool: app }
pools: { app: { backends: [%q] } }`, o.addr))
	c := l.dial()
	for range 2 {
		c.send("GET / HTTP/1.1\r\nHost: a.example\r\nX-Staff: 1\r\n\r\n").response().want(t, "200", "for staff")
		c.get("/").want(t, "200", "for ")
	}
}

// echoing is a backend whose responses have the values of these fields of the request.
func echoing(t testing.TB, names ...string) *origin {
	return startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			var values []string
			for _, name := range names {
				values = append(values, field(head, name))
			}
			c.send(message("200 OK", "Cache-Control: max-age=60\r\n", strings.Join(values, " ")))
		}
	})
}

func TestTheBackendGetsTheHostAsTheKeySpellsIt(t *testing.T) {
	t.Parallel()
	c := cached(t, labOptions{}, []string{"cache"}, echoing(t, "host", "x-forwarded-host").addr).dial()
	for i, host := range []string{"A.example", "a.example.", "a.example:80", "a.example:0080", "a.example:"} {
		c.send(fmt.Sprintf("GET /%d HTTP/1.1\r\nHost: %s\r\n\r\n", i, host)).response()
		r := c.get(fmt.Sprint("/", i))
		r.want(t, "200", "a.example a.example")
		r.has(t, "cache-status", "edge; hit; ttl=60")
	}
}

// The backend of a filter that replaces the host finds that of the client in X-Forwarded-Host.
func TestHostsThatAFilterReplacesShareNoResponse(t *testing.T) {
	t.Parallel()
	origin := l7.Filter{Upstream: func(_ *l7.Session, r *l7.Request) error { r.Host = "origin.example"; return nil }}
	c := cached(t, labOptions{filters: map[string]l7.Filter{"origin": origin}}, []string{"origin", "cache"},
		echoing(t, "x-forwarded-host").addr).dial()
	for _, status := range []string{"edge; fwd=uri-miss; ttl=60; stored", "edge; hit; ttl=60"} {
		for _, host := range []string{"b.example", "a.example"} {
			r := c.send("GET / HTTP/1.1\r\nHost: " + host + "\r\n\r\n").response()
			r.want(t, "200", host)
			r.has(t, "cache-status", status)
		}
	}
	c.send("POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n").response()
	c.get("/").has(t, "cache-status", "edge; fwd=uri-miss; ttl=60; stored")
}

func TestTheKeyHasTheFieldsThatTheProxySets(t *testing.T) {
	t.Parallel()
	byAddress := cacheFilter(func(s *stock.CacheSettings) { s.Headers = []string{"x-forwarded-for"} })
	c := cached(t, labOptions{filters: map[string]l7.Filter{"cache": byAddress}}, []string{"cache"},
		echoing(t, "x-forwarded-for").addr).dial()
	c.get("/").want(t, "200", "127.0.0.1")
	c.send("GET / HTTP/1.1\r\nHost: a.example\r\nX-Forwarded-For: 192.0.2.1\r\n\r\n").response().has(t, "cache-status", "edge; hit; ttl=60")
}

// An operator adds a cookie to the key, because the responses depend on it.
func TestResponsesOfOtherKeySettingsAreNotServed(t *testing.T) {
	t.Parallel()
	o := echoing(t, "cookie")
	byUser := cacheFilter(func(s *stock.CacheSettings) { s.Cookies = []string{"user"} })
	l := cached(t, labOptions{filters: map[string]l7.Filter{"by_user": byUser}}, []string{"cache"}, o.addr)
	l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nCookie: user=alice\r\n\r\n").response().want(t, "200", "user=alice")
	l.configure("cache: { memory: 64MiB }\nworkers: { processes: 1 }\n" + routeWithFilters([]string{"by_user"}, o.addr))
	l.dial().get("/").want(t, "200", "")
}
