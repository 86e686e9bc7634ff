package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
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
	joined := strings.Replace(b.withoutBlue("{ filters: [user], pool: green }"), b.green, b.green+`", "`+b.blue, 1)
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
	l := startLab(t, o, b.document("", "{ filters: [handler] }", ""))
	client := l.beginUploadAsRoot()
	l.reload(b.document("", guardForBlue+"{ filters: [handler] }", ""))
	client.send("ab").response().want(t, "200", "[|]")
}
