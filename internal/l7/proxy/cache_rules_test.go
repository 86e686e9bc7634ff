package proxy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// scripted is a backend that responds with the texts in turn, and reports the heads of the
// requests. $BODY in a text is a response's end.
func scripted(t testing.TB, texts ...string) (*origin, chan string) {
	next, heads := make(chan string, len(texts)), make(chan string, 100)
	for _, text := range texts {
		next <- text
	}
	return startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			heads <- head
			select {
			case text := <-next:
				if text == "" {
					return
				}
				c.send(text)
			default:
				c.send("HTTP/1.1 418 I'm a teapot\r\nContent-Length: 10\r\n\r\nunexpected")
			}
		}
	}), heads
}

// message is a response with these lines and a body.
func message(status, lines, body string) string {
	return fmt.Sprintf("HTTP/1.1 %s\r\n%sContent-Length: %d\r\n\r\n%s", status, lines, len(body), body)
}

// soon repeats a request until the response has a body.
func (p *peer) soon(t testing.TB, path, body string) response {
	t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
		r := p.get(path)
		if r.body == body {
			return r
		}
		if time.Now().After(deadline) {
			t.Fatalf("got %q, want %q", r.body, body)
		}
	}
}

func TestAStaleResponseIsServedWhileItIsRefreshed(t *testing.T) {
	t.Parallel()
	o := startStepped(t)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial().send(asking)
	<-o.requests
	o.say <- message("200 OK", "Age: 100\r\nCache-Control: max-age=50, stale-while-revalidate=600\r\n", "old end")
	c.response().want(t, "200", "old end")
	for range 3 {
		r := c.get("/")
		r.want(t, "200", "old end")
		r.has(t, "cache-status", "edge; hit; ttl=-50")
	}
	<-o.requests // one refresh
	o.say <- message("200 OK", "Cache-Control: max-age=50\r\n", "new end")
	c.soon(t, "/", "new end")
	if n := len(o.requests); n != 0 {
		t.Errorf("%d more requests", n)
	}
}

func TestAFailedRefreshServesTheStaleResponse(t *testing.T) {
	t.Parallel()
	old := message("200 OK", "ETag: \"1\"\r\nAge: 100\r\nCache-Control: max-age=50, stale-if-error=600\r\n", "old")
	for name, failure := range map[string]string{"503": message("503 Service Unavailable", "", "sorry"), "reset": ""} {
		t.Run(name, func(t *testing.T) {
			o, heads := scripted(t, old, failure, failure, failure)
			l := cached(t, labOptions{}, []string{"cache"}, o.addr)
			c := l.dial()
			c.get("/").want(t, "200", "old")
			for range 3 { // the last two without asking the backend again
				r := c.get("/")
				r.want(t, "200", "old")
				r.has(t, "cache-status", "edge; hit; ttl=-50")
			}
			if n := len(heads); n > 3 {
				t.Errorf("the backend got %d requests", n)
			}
		})
	}
}

func TestTheStaleResponseIsServedIfTheBackendIsSilent(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, timeout := range []string{"request: 50ms", "total: 2s"} {
		t.Run(timeout, func(t *testing.T) {
			o := startStepped(t)
			l := cached(t, labOptions{}, []string{"cache"}, o.addr)
			c := l.dial().send(asking)
			o.say <- message("200 OK", "Age: 100\r\nCache-Control: max-age=50\r\n", "old end")
			c.response().want(t, "200", "old end")
			l.configure("cache: { memory: 64MiB }\nworkers: { processes: 1 }\n" +
				routed("filters: [cache], timeout: { "+timeout+" }", o.addr))
			for _, c := range []*peer{l.dial().send(asking), l.dial().send(asking)} {
				r := c.response()
				r.want(t, "200", "old end")
				r.has(t, "cache-status", "edge; hit; ttl=-50")
			}
		})
	}
}

func TestACookieThatIsNotStoredReachesItsClient(t *testing.T) {
	o, _ := scripted(t,
		message("200 OK", "ETag: \"1\"\r\nSet-Cookie: a=1\r\nCache-Control: max-age=50, no-cache=\"set-cookie\"\r\n", "body"),
		"HTTP/1.1 304 Not Modified\r\nETag: \"1\"\r\nSet-Cookie: a=2\r\n\r\n")
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	c.get("/").has(t, "set-cookie", "a=1")
	c.get("/").has(t, "set-cookie", "")
	l.outlast(50 * time.Second)
	c.get("/").has(t, "set-cookie", "a=2")
	c.get("/").has(t, "set-cookie", "")
}

func TestA304ConfirmsTheStoredResponse(t *testing.T) {
	t.Parallel()
	o, heads := scripted(t,
		message("200 OK", "ETag: \"1\"\r\nX-A: 1\r\nAge: 100\r\nCache-Control: max-age=50\r\n", "body"),
		"HTTP/1.1 304 Not Modified\r\nETag: \"1\"\r\nX-A: 2\r\nCache-Control: max-age=70\r\n\r\n")
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	c.get("/").want(t, "200", "body")
	r := c.get("/")
	r.want(t, "200", "body")
	r.has(t, "x-a", "2")
	r.has(t, "cache-status", "edge; fwd=stale; fwd-status=304; ttl=70")
	r = c.get("/")
	r.want(t, "200", "body")
	r.has(t, "cache-status", "edge; hit; ttl=70")
	<-heads
	if got := field(<-heads, "if-none-match"); got != `"1"` {
		t.Errorf("If-None-Match is %q", got)
	}
}

// The backend has learned that its response depends on a cookie.
func TestA304WithANewVaryEndsTheSharedResponse(t *testing.T) {
	t.Parallel()
	const lines = "ETag: \"1\"\r\nCache-Control: max-age=50\r\n"
	varying := func(body string) string { return message("200 OK", lines+"Vary: Cookie\r\n", body) }
	o, _ := scripted(t, message("200 OK", lines+"Age: 100\r\n", "for alice"),
		"HTTP/1.1 304 Not Modified\r\n"+lines+"Vary: Cookie\r\n\r\n", varying("for alice"), varying("for bob"))
	c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial()
	for _, user := range []string{"alice", "alice", "bob"} {
		c.send("GET / HTTP/1.1\r\nHost: a.example\r\nCookie: "+user+"\r\n\r\n").response().want(t, "200", "for "+user)
	}
}

// A server that compresses may weaken the tag of its 200, but not that of its 304. The strong tag
// belongs to the plain bytes, so a client that has some of them must not get a compressed range.
func TestA304DoesNotMakeAWeakTagStrong(t *testing.T) {
	t.Parallel()
	o, _ := scripted(t, message("200 OK", "ETag: W/\"1\"\r\nContent-Encoding: gzip\r\nAge: 100\r\nCache-Control: max-age=50\r\n", "short"),
		"HTTP/1.1 304 Not Modified\r\nETag: \"1\"\r\n\r\n")
	c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial()
	for range 2 {
		c.send("GET / HTTP/1.1\r\nHost: a.example\r\nAccept-Encoding: gzip\r\n\r\n").response().has(t, "etag", `W/"1"`)
	}
	c.send("GET / HTTP/1.1\r\nHost: a.example\r\nAccept-Encoding: gzip\r\nRange: bytes=2-\r\nIf-Range: \"1\"\r\n\r\n").response().want(t,
		"200", "short")
}

// Another worker replaces the response after a request has read its head, and before this request
// starts the refresh. The refresh fails, so it would store its head with the body that it found.
func TestARefreshInTheBackgroundAppliesToOneVersion(t *testing.T) {
	t.Parallel()
	version := func(v string) string { return message("200 OK", "Cache-Control: max-age=50\r\nETag: \""+v+"\"\r\n", v) }
	o, _ := scripted(t, version("old"), version("new"), message("503 Service Unavailable", "", ""))
	memory, err := cachestore.Create(cachestore.MinSize)
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	loaded, replaced := make(chan bool), make(chan bool)
	late := l7.Filter{Response: func(s *l7.Session, _ *l7.Response) error {
		if r := exchangeOf(s).Responder.(*cache.Reader); s.Request.Header.Has("x-late") {
			close(loaded)
			<-replaced
			r.Refresh(r.Body.Object.Version(), time.Now())
		}
		return nil
	}}
	start := func() *lab {
		return cached(t, labOptions{cache: memory, filters: map[string]l7.Filter{"late": stock.Borrowing(late)}}, []string{"late", "cache"}, o.addr)
	}
	first, second := start(), start()
	first.dial().get("/").want(t, "200", "old")
	c := first.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nX-Late: 1\r\n\r\n")
	<-loaded
	if err := second.proxy.PurgeCache(t.Context(), api.CachePurge{All: true}); err != nil {
		t.Error(err)
	}
	second.dial().get("/").want(t, "200", "new")
	second.waiting(0)
	close(replaced)
	c.response().want(t, "200", "old")
	first.waiting(0)
	r := c.get("/")
	r.want(t, "200", "new")
	r.has(t, "etag", `"new"`)
}

// A response without a lifetime is validated by each request, and none waits for another.
func TestResponsesWithoutALifetimeAreValidatedEachTime(t *testing.T) {
	t.Parallel()
	confirm := "HTTP/1.1 304 Not Modified\r\nETag: \"1\"\r\nCache-Control: no-cache\r\n\r\n"
	o, heads := scripted(t, message("200 OK", "ETag: \"1\"\r\nCache-Control: no-cache\r\n", "body"), confirm, confirm)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	for range 3 {
		c.get("/").want(t, "200", "body")
	}
	if n := len(heads); n != 3 {
		t.Errorf("the backend got %d requests, want 3", n)
	}
}

func TestVariantsAreStoredSideBySide(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send(message("200 OK", "Vary: Accept-Language\r\nCache-Control: max-age=60\r\n", field(head, "accept-language")))
		}
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	get := func(language string) response {
		return c.send("GET / HTTP/1.1\r\nHost: a.example\r\nAccept-Language: " + language + "\r\n\r\n").response()
	}
	for _, language := range []string{"en", "de", "fr"} {
		r := get(language)
		r.want(t, "200", language)
		if language != "en" {
			r.has(t, "cache-status", "edge; fwd=vary-miss; ttl=60; stored")
		}
	}
	for _, language := range []string{"de", "fr", "en"} {
		r := get(language)
		r.want(t, "200", language)
		r.has(t, "cache-status", "edge; hit; ttl=60")
	}
	for i := range 2 * cache.MaxVariants {
		get(fmt.Sprint("x", i)).want(t, "200", fmt.Sprint("x", i))
	}
	r := get("de") // variants with hits stay
	r.has(t, "cache-status", "edge; hit; ttl=60")
	get("y").has(t, "cache-status", "edge; fwd=vary-miss; ttl=60; stored")
	get("y").has(t, "cache-status", "edge; hit; ttl=60")
	get("x0").has(t, "cache-status", "edge; fwd=vary-miss; ttl=60; stored")
	if n := l.count("lbd_cache_variants_replaced_total"); n == 0 {
		t.Error("no replaced variant was counted")
	}
}

// Variants that are stale must not keep others out of the cache.
func TestStaleVariantsMakeRoomForOthers(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			age := "0"
			if strings.HasPrefix(field(head, "accept-language"), "x") {
				age = "60"
			}
			c.send(message("200 OK", "Vary: Accept-Language\r\nCache-Control: max-age=60\r\nAge: "+age+"\r\n", "a"))
		}
	})
	c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial()
	get := func(language string) response {
		return c.send("GET / HTTP/1.1\r\nHost: a.example\r\nAccept-Language: " + language + "\r\n\r\n").response()
	}
	for i := range cache.MaxVariants {
		get(fmt.Sprint("x", i)).want(t, "200", "a")
	}
	get("de").has(t, "cache-status", "edge; fwd=vary-miss; ttl=60; stored")
	get("de").has(t, "cache-status", "edge; hit; ttl=60")
}

// A response to an identified user reaches others only if it is marked as shared.
func TestResponsesToIdentifiedUsersAreNotShared(t *testing.T) {
	t.Parallel()
	lines := map[string]string{"/own": "Cache-Control: max-age=60\r\n", "/shared": "Cache-Control: public, max-age=60\r\n"}
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send(message("200 OK", lines[strings.Fields(head)[1]], "for "+field(head, "authorization")))
		}
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	as := func(path, user string) response {
		return c.send("GET " + path + " HTTP/1.1\r\nHost: a.example\r\nAuthorization: " + user + "\r\n\r\n").response()
	}
	as("/own", "alice").want(t, "200", "for alice")
	as("/own", "bob").want(t, "200", "for bob")
	c.get("/own").want(t, "200", "for ")
	r := c.get("/own") // the refusal does not concern others
	r.has(t, "cache-status", "edge; hit; ttl=60")
	as("/shared", "alice").want(t, "200", "for alice")
	as("/shared", "bob").want(t, "200", "for alice")
	c.get("/shared").want(t, "200", "for alice")
}

// The backend confirms Alice's response to her. Before she reads it, another worker replaces it by
// that of Bob. The cache does not know that X-Account names a user, so both requests count as anonymous.
func TestAConfirmationAppliesToOneVersion(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			user := field(head, "from")
			lines := "Cache-Control: public, max-age=0, must-revalidate\r\nETag: \"" + user + "\"\r\n"
			if field(head, "if-none-match") == `"`+user+`"` {
				c.send("HTTP/1.1 304 Not Modified\r\n" + lines + "\r\n")
			} else {
				c.send(message("200 OK", lines, "for "+user))
			}
		}
	})
	memory, err := cachestore.Create(cachestore.MinSize)
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	confirmed, replaced := make(chan bool), make(chan bool)
	pause := l7.Filter{Log: func(s *l7.Session, _ error) {
		if s.Response.Status == 304 {
			confirmed <- true
			<-replaced
		}
	}}
	as := func(user string) *peer {
		l := cached(t, labOptions{cache: memory, filters: map[string]l7.Filter{"pause": pause}}, []string{"cache", "pause"}, o.addr)
		return l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nFrom: " + user + "\r\n\r\n")
	}
	as("alice").response().want(t, "200", "for alice")
	alice := as("alice")
	<-confirmed
	as("bob").response().want(t, "200", "for bob")
	close(replaced)
	alice.response().want(t, "200", "for alice")
}

// A 304 to an identified user does not make the response of all fresh.
func TestAnIdentifiedUserValidatesAResponseOnce(t *testing.T) {
	t.Parallel()
	o, heads := scripted(t, message("200 OK", "ETag: \"1\"\r\nAge: 100\r\nCache-Control: max-age=50\r\n", "body"),
		"HTTP/1.1 304 Not Modified\r\nETag: \"1\"\r\n\r\n", message("200 OK", "", "own"))
	c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial()
	c.get("/")
	c.send("GET / HTTP/1.1\r\nHost: a.example\r\nAuthorization: alice\r\n\r\n").response().want(t, "200", "own")
	<-heads
	<-heads
	if got := field(<-heads, "if-none-match"); got != "" {
		t.Errorf("the second request for the user has If-None-Match: %s", got)
	}
}

// A filter before the cache that identifies the user counts like Authorization.
func TestAFilterThatIdentifiesTheUserMakesResponsesPersonal(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send(message("200 OK", "Cache-Control: max-age=60\r\n", "for "+field(head, "x-user")))
		}
	})
	login := l7.Filter{Identity: []string{"x-user"}, Request: func(s *l7.Session) (*l7.Response, error) {
		s.Request.Header.Set("X-User", httpfield.FirstCookie(s.Request.Header, "user"))
		return nil, nil
	}}
	l := cached(t, labOptions{filters: map[string]l7.Filter{"login": login}}, []string{"login", "cache"}, o.addr)
	c := l.dial()
	for _, user := range []string{"alice", "bob"} {
		c.send("GET / HTTP/1.1\r\nHost: a.example\r\nCookie: user="+user+"\r\n\r\n").response().want(t, "200", "for "+user)
	}
}

func TestASuccessfulChangeRemovesTheStoredResponse(t *testing.T) {
	t.Parallel()
	n := 0
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			n++
			lines := "Cache-Control: max-age=60\r\n"
			if strings.HasPrefix(head, "POST") {
				lines = "Content-Location: /list\r\n"
			}
			c.send(message("200 OK", lines, fmt.Sprint(n)))
		}
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	c.get("/item").want(t, "200", "1")
	c.get("/list").want(t, "200", "2")
	c.get("/other").want(t, "200", "3")
	c.send("POST /item HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n").response().want(t, "200", "4")
	c.get("/item").want(t, "200", "5")
	c.get("/list").want(t, "200", "6")
	c.get("/other").want(t, "200", "3")
}

func TestClientsCannotBypassTheCacheUnlessAllowed(t *testing.T) {
	t.Parallel()
	for reload, want := range map[stock.CacheReload]string{stock.ReloadOff: "1", stock.ReloadTrusted: "1", stock.ReloadAll: "2"} {
		o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
		l := cached(t, labOptions{
			filters: map[string]l7.Filter{"cache": cacheFilter(func(s *stock.CacheSettings) { s.Reload = reload })},
		}, []string{"cache"}, o.addr)
		c := l.dial()
		c.get("/")
		c.send("GET / HTTP/1.1\r\nHost: a.example\r\nCache-Control: no-cache\r\n\r\n").response().has(t, "x-number", want)
		r := c.send("GET /new HTTP/1.1\r\nHost: a.example\r\nCache-Control: only-if-cached\r\n\r\n").response()
		r.want(t, "504", "504 Gateway Timeout: not_cached\n")
	}
}

func TestTheKeyOfAResponse(t *testing.T) {
	t.Parallel()
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	l := cached(t, labOptions{filters: map[string]l7.Filter{"cache": cacheFilter(func(s *stock.CacheSettings) {
		s.WithoutQuery, s.Headers, s.Cookies = []string{"utm_*", "id"}, []string{"x-country"}, []string{"currency"}
	})}}, []string{"cache"}, o.addr)
	c := l.dial()
	for _, test := range []struct{ target, fields, number string }{
		{"/a?b=1", "", "1"},
		{"/a?utm_source=x&b=1&id=4", "", "1"},
		{"/a?b=2", "", "2"},
		{"/a?b=1", "X-Country: de\r\n", "3"},
		{"/a?b=1", "Cookie: x=1; currency=eur\r\n", "4"},
		{"/a?b=1", "Cookie: currency=eur; x=2\r\n", "4"},
		{"/a?b=1", "Cookie: currency=eur; currency=usd\r\n", "5"},
		{"/a?utm_source=x;c=3&b=1", "", "6"},
		{"/a?b=1", "X-Forwarded-Host: other.example\r\n", "1"}, // sent by a client that is not trusted
	} {
		c.send("GET "+test.target+" HTTP/1.1\r\nHost: a.example\r\n"+test.fields+"\r\n").response().has(t, "x-number", test.number)
	}
	c.send("GET /a?b=1 HTTP/1.1\r\nHost: A.Example:80\r\n\r\n").response().has(t, "x-number", "1")
	c.send("GET /a?b=1 HTTP/1.1\r\nHost: b.example\r\n\r\n").response().has(t, "x-number", "7")
}

func TestAResponseThatCanBeStoredAgainEndsTheRefusal(t *testing.T) {
	t.Parallel()
	secret, public := message("200 OK", "Cache-Control: private\r\n", "secret"), message("200 OK",
		"Cache-Control: max-age=60\r\n", "public")
	o, _ := scripted(t, secret, secret, public, public)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	for _, want := range []string{
		"edge; fwd=uri-miss; detail=private", "edge; fwd=bypass; detail=uncacheable_before", "edge; fwd=bypass; detail=uncacheable_before",
		"edge; fwd=uri-miss; ttl=60; stored", "edge; hit; ttl=60",
	} {
		c.get("/").has(t, "cache-status", want)
	}
}

// A route without a response that can be stored costs hardly more than one without a cache:
// most of its requests cause no fetch of their own. The first that can be stored is noticed.
func TestARouteThatStoresNothingPassesItsRequests(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			lines := "Cache-Control: no-store\r\n"
			if strings.HasPrefix(head, "GET /public") {
				lines = "Cache-Control: max-age=60\r\n"
			}
			c.send(message("200 OK", lines, "x"))
		}
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	passed := 0
	for i := range 10 * cache.LongStreak {
		if field(c.get(fmt.Sprint("/", i)).head, "cache-status") == "edge; fwd=bypass; detail=uncacheable_before" {
			passed++
		}
	}
	if passed < 7*cache.LongStreak {
		t.Errorf("%d of %d requests passed", passed, 10*cache.LongStreak)
	}
	c.get("/public").want(t, "200", "x")
	c.get("/public").want(t, "200", "x")
	c.get("/public").has(t, "cache-status", "edge; hit; ttl=60")
}

func TestACompressedResponseIsForClientsThatAcceptIt(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			lines, body := "", "plain"
			if field(head, "accept-encoding") != "" {
				lines, body = "Content-Encoding: gzip\r\n", "short"
			}
			c.send(message("200 OK", "Cache-Control: max-age=60\r\n"+lines, body))
		}
	})
	c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial()
	for _, test := range []struct{ fields, body, status string }{
		{"Accept-Encoding: gzip\r\n", "short", "edge; fwd=uri-miss; ttl=60; stored"},
		{"", "plain", "edge; fwd=vary-miss; ttl=60; stored"},
		{"Accept-Encoding: gzip\r\n", "short", "edge; hit; ttl=60"},
	} {
		r := c.send("GET / HTTP/1.1\r\nHost: a.example\r\n" + test.fields + "\r\n").response()
		r.want(t, "200", test.body)
		r.has(t, "cache-status", test.status)
	}
}
