package proxy

import (
	"crypto/tls"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// getWith requests a target with more lines in the head.
func (p *peer) getWith(target, lines string) response {
	return p.send("GET " + target + " HTTP/1.1\r\nHost: a.example\r\n" + lines + "\r\n").response()
}

// cacheWith returns the options of a lab whose filter cache has other settings.
func cacheWith(edit func(*stock.CacheSettings)) labOptions {
	return labOptions{filters: map[string]l7.Filter{"cache": cacheFilter(edit)}}
}

const smallCache = "cache: { memory: 64MiB }\nworkers: { processes: 1 }\n"

func TestTheTTLSharesNothingWithRequestsThatHaveCookies(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send(message("200 OK", "", "for "+field(head, "cookie")))
		}
	})
	c := cached(t, cacheWith(func(s *stock.CacheSettings) { s.TTL = time.Minute }), []string{"cache"}, o.addr).dial()
	c.getWith("/", "Cookie: alice\r\n").want(t, "200", "for alice")
	c.getWith("/", "Cookie: bob\r\n").want(t, "200", "for bob")
	c.get("/").has(t, "cache-status", "edge; fwd=uri-miss; ttl=60; stored") // the refusal concerns only requests with cookies
	r := c.getWith("/", "Cookie: alice\r\n")
	r.want(t, "200", "for alice")
	r.has(t, "cache-status", "edge; fwd=bypass; detail=credentials")
	c.get("/").has(t, "cache-status", "edge; hit; ttl=60")
}

func TestACertificateWithoutASubjectIdentifiesItsClient(t *testing.T) {
	t.Parallel()
	a, clients := newAuthority("ca"), newAuthority("clients")
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	options := cacheWith(nil)
	options.files = map[string][]byte{"ca.pem": clients.PEM()}
	l := startLabTLS(t, a, options, smallCache+
		strings.Replace(listenerTLS(", client_ca: ca.pem", o.addr), "pool: app", "filters: [cache], pool: app", 1))
	c, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example", Certificates: []tls.Certificate{clients.pair("")}})
	c.get("/").has(t, "x-number", "1")
	c.get("/").has(t, "x-number", "2")
}

func TestAFetchHasTheTargetOfTheKey(t *testing.T) {
	t.Parallel()
	o, heads := scripted(t, message("200 OK", "Cache-Control: max-age=60\r\n", ""), message("200 OK", "", ""))
	c := cached(t, cacheWith(func(s *stock.CacheSettings) { s.WithoutQuery = []string{"utm_*"} }), []string{"cache"}, o.addr).dial()
	for _, test := range [][2]string{{"/a?utm_a=1&b=2", "/a?b=2"}, {"/a?utm_a=1&Signature=2", "/a?utm_a=1&Signature=2"}} {
		c.get(test[0])
		if got := strings.Fields(<-heads)[1]; got != test[1] {
			t.Errorf("the backend gets %s for %s, want %s", got, test[0], test[1])
		}
	}
}

func TestFieldsThatChangeTheResponseAreInTheKey(t *testing.T) {
	t.Parallel()
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	l := startLab(t, cacheWith(func(s *stock.CacheSettings) { s.Headers = []string{"x-tenant"} }),
		smallCache+"trusted: [\"127.0.0.0/8\"]\nproxy_headers: { forwarded: true, underscores: true }\n"+
			routeWithFilters([]string{"cache"}, o.addr))
	c := l.dial()
	for _, test := range [][2]string{
		{"X-Other: 1", "1"},
		{"X-Forwarded-For: 192.0.2.1, 2001:db8::1\r\nX-Real-IP: 192.0.2.1\r\nX-Forwarded-Proto: http", "1"},
		{`Forwarded: for="[2001:db8::1]:80";by=192.0.2.1`, "1"},
		{"X-Forwarded-Port: 81\r\nX-Forwarded-For: 192.0.2.1", "2"},
		{"X-Forwarded-Port: 81\r\nX-Forwarded-For: 192.0.2.2", "2"},
		{"X-Forwarded-Port: 82", "3"},
		{"X-Forwarded-Server: 192.0.2.1", "4"},
		{"X-Forwarded-For: text", "5"},
		{"X-Forwarded-Proto: ftp", "6"},
		{"Forwarded: for=192.0.2.1;host=b.example", "7"},
		{"X_Script_Name: /b", "8"},
		{"X_Tenant: b", "9"},
		{"X-Tenant: b", "10"},
		{"X-SSL-Client-Cert: alice\r\nX-Tenant: c", "11"},
		{"X-SSL-Client-Cert: bob\r\nX-Tenant: c", "12"},
	} {
		if got := field(c.getWith("/", test[0]+"\r\n").head, "x-number"); got != test[1] {
			t.Errorf("%q gets the response %s, want %s", test[0], got, test[1])
		}
	}
}

func TestAHitWithForwardingFieldsAndIgnoredParametersAllocatesNothing(t *testing.T) {
	options := cacheWith(func(s *stock.CacheSettings) { s.TTL, s.WithoutQuery, s.Status = time.Hour, []string{"utm_*"}, false })
	o, _ := numbered(t, "Age: 100\r\n", "hello") // Age keeps its length
	c := startLab(t, options, smallCache+"trusted: [\"127.0.0.0/8\"]\n"+routeWithFilters([]string{"cache"}, o.addr)).dial()
	const request = "GET /?utm_a=1 HTTP/1.1\r\nHost: a.example\r\nX-Forwarded-For: 192.0.2.1\r\nX-Forwarded-Port: 81\r\n\r\n"
	c.send(request).response()
	head := c.send(request).head()
	size := len(head) + strings.Count(head, "\n") + 4 + len(c.body(len("hello")))
	in, out := make([]byte, 16<<10), []byte(request)
	if n := allocationsPerRun(500, func() { sendAndReceive(t, c.Conn, out, in, size) }); n != 0 {
		t.Errorf("%v allocations per request, want 0", n)
	}
}

func TestAPurgeFindsTheKeyOfTheURLThatAClientRequested(t *testing.T) {
	t.Parallel()
	o, asked := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	options := cacheWith(func(s *stock.CacheSettings) { s.WithoutQuery = []string{"utm_*"} })
	options.filters["rewrite"] = l7.Filter{Upstream: func(_ *l7.Session, r *l7.Request) error {
		r.Target = strings.Replace(r.Target, "/old/", "/new/", 1)
		return nil
	}}
	type purgeOf struct {
		target string
		purge  api.CachePurge
	}
	for filters, tests := range map[string][]purgeOf{
		"cache": {
			{"/a?utm_a=1", api.CachePurge{URL: "http://a.example./a?utm_a=1#top"}},
			{"/x//%7Ey", api.CachePurge{URL: "http://a.example/x//%7Ey"}},
			{"/x//%7Ey", api.CachePurge{Prefix: "http://a.example/x//%7E"}},
			{"/?a", api.CachePurge{URL: "http://a.example?a"}},
			{"/", api.CachePurge{Prefix: "http://a.example.:80"}},
			{"/", api.CachePurge{Host: "a.example.:80"}},
		},
		"rewrite cache": {
			{"/old/a", api.CachePurge{URL: "http://a.example/old/a"}},
			{"/old/a", api.CachePurge{URL: "http://a.example/new/a"}},
			{"/old/a", api.CachePurge{Prefix: "http://a.example/old/"}},
		},
	} {
		l := startLab(t, options, smallCache+listening("normalize: true", routeWithFilters(strings.Fields(filters), o.addr)))
		c := l.dial()
		for _, test := range tests {
			c.get(test.target)
			before := asked.Load()
			if err := l.proxy.PurgeCache(t.Context(), test.purge); err != nil {
				t.Fatal(err)
			}
			c.get(test.target)
			if asked.Load() == before {
				t.Errorf("%+v leaves the response of %s", test.purge, test.target)
			}
		}
	}
}
