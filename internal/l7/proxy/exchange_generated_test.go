package proxy

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// longPage exceeds the buffers of the sockets, so its exchange lasts until the client reads it.
var longPage = strings.Repeat("x", 9<<20)

// withLongPage replaces each generated response. See uploadH2 for its status.
var withLongPage = l7.Filter{Response: func(_ *l7.Session, r *l7.Response) error {
	r.Status, r.Body = 200, []byte(longPage)
	return nil
}}

// startWithLongPage runs a proxy that responds with longPage to the errors of a filter and of a backend.
func startWithLongPage(t *testing.T, f l7.Filter, backend string) *lab {
	return startLab(t, labOptions{filters: map[string]l7.Filter{"page": withLongPage, "f": f}},
		routeWithFilters([]string{"page", "f"}, backend))
}

// wantLongPage reads the page after the proxy has paused it.
func (l *lab) wantLongPage(c *peer) {
	l.t.Helper()
	c.head()
	l.finishTurn()
	l.wantLongBody(c.r)
}

func (l *lab) wantLongBody(body io.Reader) {
	l.t.Helper()
	got := make([]byte, len(longPage))
	if n, err := io.ReadFull(body, got); string(got) != longPage {
		l.t.Errorf("got %d bytes, of which %d are the page's: %v", n, strings.Count(string(got), "x"), err)
	}
}

// The body arrives with the head, and so during the phase.
func TestALongPageGetsNoBytesOfTheResponseThatItReplaces(t *testing.T) {
	t.Parallel()
	rejects := l7.Filter{Blocking: true, Response: func(*l7.Session, *l7.Response) error { return errors.New("no") }}
	l := startWithLongPage(t, rejects, startOrigin(t, respondWith(ok)).addr)
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.wantLongPage(c)
}

// longUpload exceeds the buffers of the sockets.
const longUpload = 32 << 20

// upload sends a request with these further fields.
func upload(c *peer, fields string) error {
	c.send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\n%sContent-Length: %d\r\n\r\n", fields, longUpload))
	_, err := c.Write(make([]byte, longUpload))
	return err
}

// uploadH2 sends a request over HTTP/2, and returns the unread response after the whole upload. The status must be 200,
// because net/http stops an upload at an error.
func (l *lab) uploadH2() (*http.Response, error) {
	transport := &http.Transport{Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}}
	transport.Protocols.SetUnencryptedHTTP2(true)
	atEnd(l.t, transport.CloseIdleConnections)
	r, w := io.Pipe()
	sent := make(chan error, 1)
	go func() { _, err := w.Write(make([]byte, longUpload)); w.Close(); sent <- err }()
	res, err := (&http.Client{Transport: transport, Timeout: patience}).Post("http://"+l.addr, "text/plain", r)
	return res, errors.Join(err, <-sent)
}

func TestAClientThatReadsAfterItsUploadGetsALongPage(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	// A client returns after its upload, with a function that reads the page.
	for protocol, client := range map[string]func(*lab) (func(), error){
		"http/1": func(l *lab) (func(), error) {
			c := l.dial()
			return func() { l.wantLongPage(c) }, upload(c, "")
		},
		"http/2": func(l *lab) (func(), error) {
			res, err := l.uploadH2()
			return func() { l.wantLongBody(res.Body) }, err
		},
	} {
		t.Run(protocol+", a filter rejects each piece", func(t *testing.T) {
			rejects := l7.Filter{RequestBody: func(*l7.Session, []byte, bool) ([]byte, error) { return nil, errors.New("no") }}
			read, err := client(startWithLongPage(t, rejects, startOrigin(t, func(c *peer) { io.Copy(io.Discard, c) }).addr))
			if err != nil {
				t.Fatal(err)
			}
			read()
		})
		t.Run(protocol+", the backend has paused the upload", func(t *testing.T) {
			accepted := make(chan *peer, 1)
			l := startWithLongPage(t, l7.Filter{}, startOrigin(t, func(c *peer) { accepted <- c; <-t.Context().Done() }).addr)
			var read func()
			sent := make(chan error, 1)
			go func() {
				var err error
				read, err = client(l)
				sent <- err
			}()
			if !poll.Until(patience, time.Millisecond, func() bool {
				return l.summary(stats.ConnectionSelector{}) == protocol+" backend reads app"
			}) {
				t.Fatal("the upload is not paused:", l.summary(stats.ConnectionSelector{}))
			}
			(<-accepted).Close()
			if err := <-sent; err != nil {
				t.Fatal(err)
			}
			read()
		})
	}
}

func TestAClientThatReadsAfterAMalformedUploadGetsALongPage(t *testing.T) {
	t.Parallel()
	document := strings.Replace(pool(closedPort(t)), `bind: "127.0.0.1:1"`, `bind: "127.0.0.1:1", filters: [page]`, 1)
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"page": withLongPage}}, document)
	c := l.dial()
	if err := upload(c, "Host: b\r\n"); err != nil {
		t.Fatal(err)
	}
	l.wantLongPage(c)
}

// RFC 9112, section 9.5, recommends this to clients.
func TestAClientThatEndsItsUploadEarlyGetsALongPage(t *testing.T) {
	t.Parallel()
	rejects := l7.Filter{Request: func(*l7.Session) (*l7.Response, error) { return nil, errors.New("no") }}
	l := startWithLongPage(t, rejects, closedPort(t))
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nabc")
	c.closeWrite()
	l.wantLongPage(c)
	c.wantClosed(t)
}

func TestAnUnreadLongPageIsNotCopiedForAnIncompleteRequest(t *testing.T) {
	t.Parallel()
	const chunked = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
	for name, c := range map[string]struct {
		first, later string
		sendsFIN     bool
	}{
		"a missing body":         {first: chunked},
		"a body that follows":    {first: chunked, later: "1\r\na\r\n0\r\n\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n"},
		"a malformed body":       {first: chunked, later: "?\r\n"},
		"a body that is cut off": {first: chunked, sendsFIN: true},
		"a malformed head":       {first: "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", later: "more", sendsFIN: true},
	} {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, labOptions{filters: map[string]l7.Filter{"page": withLongPage}},
				`{ listeners: { web: { bind: "127.0.0.1:1", filters: [page] } }, routes: [respond: {}] }`)
			client := l.dial().send(c.first)
			client.head()
			l.finishTurn()
			runOnLoop(l, func() {
				l.proxy.server.Threads[0].Clients.Each(func(conn server.ClientConn) {
					if n := conn.(*server.ServerH1).Transport.Buffered(); n > 2*engine.HighWater {
						t.Errorf("the connection holds %d bytes", n)
					}
				})
			})
			client.send(c.later)
			if c.sendsFIN {
				client.closeWrite()
			}
			l.finishTurn()
			l.wantLongBody(client.r)
			client.wantClosed(t)
			if c.sendsFIN {
				l.waitForNoClients()
			}
		})
	}
}

func TestAnUploadDuringALongPageIsDiscardedOnlyUntilLimitsLinger(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"page": withLongPage}},
		`{ limits: { linger: 10s, body_rate: off }, listeners: { web: { bind: "127.0.0.1:1", filters: [page] } }, routes: [respond: {}] }`)
	client := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n\r\n")
	client.head()
	discards := func() (hasRead bool) {
		for range 2 {
			client.send("a")
			l.finishTurn()
		}
		runOnLoop(l, func() {
			l.proxy.server.Threads[0].Clients.Each(func(conn server.ClientConn) { hasRead = !conn.(*server.ServerH1).Transport.HasInput() })
		})
		return hasRead
	}
	if !discards() {
		t.Error("the upload is not discarded")
	}
	l.outlast(10 * time.Second)
	if discards() {
		t.Error("the upload is still discarded after limits.linger")
	}
	l.wantLongBody(client.r)
	client.wantClosed(t)
}
