package proxy

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

// These tests concern a request that has begun when a reload makes its backend trust one of its fields.

// trustingOptions has the filter "user", whose backends trust Authorization and X-User.
func trustingOptions() labOptions {
	return labOptions{stock: true, filters: map[string]l7.Filter{"user": {Identity: []string{"authorization", "x-user"}}}}
}

// startEchoOfUser starts a backend that responds with Authorization and X-User, from the head or the trailers. It holds a
// request for /slow until its client leaves.
func startEchoOfUser(t *testing.T) string {
	return startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		if r.URL.Path == "/slow" {
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		}
		fmt.Fprintf(w, "[%s|%s]", r.Header.Get("Authorization"), r.Header.Get("X-User")+r.Trailer.Get("X-User"))
	})
}

// holdBackend returns once a request is in progress at a backend of startEchoOfUser.
func (l *lab) holdBackend() *peer {
	c := l.dial().send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n")
	c.head()
	return c
}

// beginUploadAsRoot returns once the proxy waits for the two bytes of a request's body.
func (l *lab) beginUploadAsRoot() *peer {
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nAuthorization: root\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n")
	c.head()
	return c
}

// withBlueInGuardedGreen deletes the pool blue, and adds its backend to green, behind the filter "user".
func (b blueGreen) withBlueInGuardedGreen() string {
	return strings.Replace(b.withoutBlue("{ filters: [user], pool: green }"), b.green, b.green+`", "`+b.blue, 1)
}

// These routes go in front of the others.
const guardForBlue, unrelatedRoute = "{ match: { path: /user }, filters: [user], pool: blue }, ", "{ match: { path: /x }, pool: green }, "

func TestAQueuedRequestLosesTheFieldsThatItsBackendNowTrusts(t *testing.T) {
	t.Parallel()
	for added, want := range map[string]string{guardForBlue: "[|]", unrelatedRoute: "[root|me]"} {
		for _, limit := range []string{"requests: 1", "per_backend: 1"} {
			b, keys := startBlueGreen(t), "connections: { wait: 5m, "+limit+" },"
			b.blue = startEchoOfUser(t)
			l := startLab(t, trustingOptions(), b.document("", "{ pool: blue }", keys))
			first := l.holdBackend()
			client := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\nAuthorization: root\r\nX-User: me\r\n\r\n")
			l.await(func() bool { return l.queued() == 1 })
			l.reload(b.document("", added+"{ pool: blue }", keys))
			first.Close()
			client.response().want(t, "200", want)
		}
	}
}

func TestAnUploadLosesTheTrailersThatItsBackendNowTrusts(t *testing.T) {
	t.Parallel()
	for added, want := range map[string]string{guardForBlue: "[|]", unrelatedRoute: "[|me]"} {
		b := startBlueGreen(t)
		b.blue = startEchoOfUser(t)
		l := startLab(t, trustingOptions(), b.document("", "{ pool: blue }", "buffer: true,"))
		client := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n")
		client.head()
		l.reload(b.document("", added+"{ pool: blue }", "buffer: true,"))
		client.send("2\r\nab\r\n0\r\nX-User: me\r\n\r\n").response().want(t, "200", want)
	}
}

func TestTheBackendOfADeletedPoolGetsNoFieldThatItNowTrusts(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	b.blue = startEchoOfUser(t)
	deleted, guardedBlue := b.withoutBlue(guardedGreen), b.document("", "{ filters: [user], pool: blue }", "buffer: true,")
	joined := b.withBlueInGuardedGreen()
	for name, c := range map[string]struct {
		reloads []string
		want    string
	}{
		"never":                {[]string{deleted}, "[root|]"},
		"by the same reload":   {[]string{joined}, "[|]"},
		"by a later reload":    {[]string{deleted, joined}, "[|]"},
		"by an earlier reload": {[]string{guardedBlue, deleted, b.withoutBlue(unrelatedRoute + guardedGreen)}, "[|]"},
	} {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, trustingOptions(), b.document("", "{ pool: blue }", "buffer: true,"))
			client := l.beginUploadAsRoot()
			for _, document := range c.reloads {
				l.reload(document)
			}
			client.send("ab").response().want(t, "200", c.want)
		})
	}
}

func TestTheGuardOfADeletedPoolDoesNotApplyToAnotherPoolWithItsBackend(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	b.blue = startEchoOfUser(t)
	l := startLab(t, trustingOptions(), b.document("", "{ filters: [user], pool: blue }", ""))
	l.holdBackend()
	renamed := func(first string) string {
		return strings.ReplaceAll(b.document("", first+"{ pool: blue }", "buffer: true,"), "blue", "navy")
	}
	l.reload(renamed(""))
	client := l.beginUploadAsRoot()
	l.reload(renamed(unrelatedRoute))
	client.send("ab").response().want(t, "200", "[root|]")
}

func TestAHandlerDoesNotPassOnAFieldThatALaterReloadGuards(t *testing.T) {
	t.Parallel()
	b, o := startBlueGreen(t), trustingOptions()
	b.blue = startEchoOfUser(t)
	o.filters["handler"] = nethttp.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		r.Body, r.ContentLength = http.NoBody, 0
		r.Header.Del("Expect")
		nethttp.Proxy("blue").ServeHTTP(w, r)
	}))
	const route = "{ filters: [handler], pool: blue }"
	for name, document := range map[string]string{
		"the pool stays":      b.document("", guardForBlue+route, ""),
		"the pool is deleted": b.withBlueInGuardedGreen(),
	} {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, o, b.document("", route, ""))
			client := l.beginUploadAsRoot()
			l.reload(document)
			client.send("ab").response().want(t, "200", "[|]")
		})
	}
}

// loginAsAlice is a filter that passes the user on in a field.
func loginAsAlice(field string) l7.Filter {
	return l7.Filter{Identity: []string{field}, Request: func(s *l7.Session) (*l7.Response, error) {
		s.Request.Header.Set(field, "alice")
		return nil, nil
	}}
}

// writeCacheable responds with the value of a field of the request.
func writeCacheable(w http.ResponseWriter, r *http.Request, field, vary string) {
	w.Header().Set("Cache-Control", "public, max-age=600")
	w.Header().Set("Vary", vary)
	fmt.Fprintf(w, "[%s]", r.Header.Get(field))
}

// A page that was fetched without a field must not be stored under a key that has the field.
func TestAReloadThatGuardsAFieldOfTheCacheKeyStoresNoWrongPage(t *testing.T) {
	t.Parallel()
	const route = "{ filters: [%s cache: { key: { header: [%s] } }], pool: blue }"
	for _, field := range []string{"x-user", "authorization"} {
		asAlice := "GET / HTTP/1.1\r\nHost: a\r\n" + field + ": alice\r\n"
		t.Run(field+", while the request waits in a filter", func(t *testing.T) {
			b, waits, released := startBlueGreen(t), make(chan struct{}), make(chan struct{})
			release := sync.OnceFunc(func() { close(released) })
			defer release()
			b.blue = startBackend(t, func(w http.ResponseWriter, r *http.Request) { writeCacheable(w, r, field, "X-Language") })
			hold := l7.Filter{Blocking: true, Request: func(*l7.Session) (*l7.Response, error) {
				close(waits)
				<-released
				return nil, nil
			}}
			o := labOptions{stock: true, filters: map[string]l7.Filter{"hold": hold, "login": loginAsAlice(field)}}
			l := startLab(t, o, b.document("", fmt.Sprintf(route, "hold,", field), ""))
			early := l.dial().send(asAlice + "\r\n")
			<-waits
			l.reload(b.document("", fmt.Sprintf(route, "login,", field), ""))
			release()
			early.response()
			l.dial().get("/").want(t, "200", "[alice]")
		})
		t.Run(field+", while the request waits for another variant", func(t *testing.T) {
			b, waits, released := startBlueGreen(t), make(chan struct{}), make(chan struct{})
			release := sync.OnceFunc(func() { close(released) })
			defer release()
			b.blue = startBackend(t, func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get("X-Language") != "" {
					close(waits)
					<-released
				}
				writeCacheable(w, r, field, "X-Language")
			})
			o := labOptions{stock: true, filters: map[string]l7.Filter{"login": loginAsAlice(field)}}
			l := startLab(t, o, b.document("", fmt.Sprintf(route, "", field), ""))
			first := l.dial().send(asAlice + "X-Language: de\r\n\r\n")
			<-waits
			early := l.dial().send(asAlice + "\r\n")
			l.await(func() bool { return l.waitingInCache() == 2 })
			l.reload(b.document("", fmt.Sprintf(route, "login,", field), ""))
			release()
			first.response()
			early.response()
			l.dial().get("/").want(t, "200", "[alice]")
		})
	}
}

func TestAGuardedFieldFromTheClientSelectsNoStoredPage(t *testing.T) {
	t.Parallel()
	for cache, vary := range map[string]string{"cache": "Authorization", "cache: { key: { header: [authorization] } }": "X-Language"} {
		b := startBlueGreen(t)
		b.blue = startBackend(t, func(w http.ResponseWriter, r *http.Request) { writeCacheable(w, r, "authorization", vary) })
		o := labOptions{stock: true, filters: map[string]l7.Filter{"login": loginAsAlice("authorization")}}
		routes := fmt.Sprintf("{ match: { header: { x-session: s } }, filters: [login, %s], pool: blue }, { filters: [%[1]s], pool: blue }", cache)
		l := startLab(t, o, b.document("", routes, ""))
		l.dial().getWith("/", "X-Session: s\r\n").want(t, "200", "[alice]")
		l.dial().getWith("/", "Authorization: alice\r\n").want(t, "200", "[]")
	}
}

// guardedOrigin has a route that protects the backend from field, and an open one with these filters. The filter "tenant"
// derives X-Tenant from the field. The backend responds with both, and with these lines in its head.
func guardedOrigin(t *testing.T, field, filters string, head http.Header) *lab {
	b := startBlueGreen(t)
	b.blue = startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		maps.Copy(w.Header(), head)
		fmt.Fprintf(w, "[%s|%s]", r.Header.Get("X-Tenant"), r.Header.Get(field))
	})
	tenant := l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) {
		s.Request.Header.Set("x-tenant", s.Request.Header.Get(field))
		return nil, nil
	}}
	o := labOptions{stock: true, filters: map[string]l7.Filter{"login": loginAsAlice(field), "tenant": tenant}}
	routes := "{ match: { path: /user }, filters: [login], pool: blue }, { filters: [" + filters + "], pool: blue }"
	return startLab(t, o, b.document("", routes, ""))
}

// A filter may have made a request personal by reading a field, even if the backend does not get that field.
func TestAGuardDoesNotMakeClientsShareAResponse(t *testing.T) {
	t.Parallel()
	const public = "public, max-age=600"
	for _, field := range []string{"authorization", "cookie", "x-api-key", "origin"} {
		for name, c := range map[string]struct {
			filters string
			head    http.Header
		}{
			"ttl":    {"cache: { ttl: 10m }", nil},
			"edited": {"headers: { request: { set: { x-edge: a } } }, cache: { ttl: 10m }", nil},
			"key":    {"cache: { key: { header: [authorization, x-api-key, origin], cookie: [id] } }", http.Header{"Cache-Control": {public}}},
			"vary":   {"cache", http.Header{"Cache-Control": {public}, "Vary": {field}}},
		} {
			t.Run(field+", "+name, func(t *testing.T) {
				l := guardedOrigin(t, field, "tenant, "+c.filters, c.head)
				l.dial().getWith("/", field+": id=bob\r\n").want(t, "200", "[id=bob|]")
				r := l.dial().getWith("/", field+": id=carol\r\n")
				r.want(t, "200", "[id=carol|]")
				r.has(t, "cache-status", "edge; fwd=bypass; detail=protected_backend")
				l.dial().get("/").want(t, "200", "[|]")
			})
		}
	}
}

func TestAGuardLeavesTheCacheToRequestsThatLoseNothing(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ field, filters, lines string }{
		"without the field":       {"authorization", "cache: { ttl: 10m }", ""},
		"with another credential": {"cookie", "cache", "Authorization: bob\r\n"},
		"with cookies to drop":    {"cookie", "cache: { cookies: drop }", "Cookie: id=bob\r\n"},
	} {
		t.Run(name, func(t *testing.T) {
			l := guardedOrigin(t, c.field, c.filters, http.Header{"Cache-Control": {"public, max-age=600"}})
			client := l.dial()
			client.getWith("/", c.lines).want(t, "200", "[|]")
			if status := field(client.getWith("/", c.lines).head, "cache-status"); !strings.Contains(status, "hit") {
				t.Errorf("Cache-Status is %q, want a hit", status)
			}
		})
	}
}
