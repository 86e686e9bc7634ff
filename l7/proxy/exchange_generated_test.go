package proxy

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/l7"
)

// longPage exceeds the buffers of the sockets, so its exchange lasts until the client reads it.
var longPage = strings.Repeat("x", 9<<20)

// startWithLongPage runs a proxy that responds with longPage to the errors of a filter and of a backend.
func startWithLongPage(t *testing.T, f l7.Filter, backend string) *lab {
	page := l7.Filter{Response: func(_ *l7.Session, r *l7.Response) error { r.Body = []byte(longPage); return nil }}
	return startLab(t, labOptions{filters: map[string]l7.Filter{"page": page, "f": f}}, routeWithFilters([]string{"page", "f"}, backend))
}

// wantLongPage reads the page after the proxy has paused it.
func (l *lab) wantLongPage(c *peer) {
	l.t.Helper()
	c.head()
	l.waitForLoop()
	got := make([]byte, len(longPage))
	if n, err := io.ReadFull(c.r, got); string(got) != longPage {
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

// upload sends a request whose body exceeds the buffers of the sockets.
func upload(c *peer) error {
	const size = 32 << 20
	c.send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", size))
	_, err := c.Write(make([]byte, size))
	return err
}

func TestAClientThatReadsAfterItsUploadGetsALongPage(t *testing.T) {
	t.Parallel()
	t.Run("a filter rejects each piece", func(t *testing.T) {
		rejects := l7.Filter{RequestBody: func(*l7.Session, []byte, bool) ([]byte, error) { return nil, errors.New("no") }}
		l := startWithLongPage(t, rejects, startOrigin(t, func(c *peer) { io.Copy(io.Discard, c) }).addr)
		c := l.dial()
		if err := upload(c); err != nil {
			t.Fatal(err)
		}
		l.wantLongPage(c)
	})
	t.Run("the backend has paused the upload", func(t *testing.T) {
		accepted := make(chan *peer, 1)
		l := startWithLongPage(t, l7.Filter{}, startOrigin(t, func(c *peer) { accepted <- c; <-t.Context().Done() }).addr)
		c, sent := l.dial(), make(chan error, 1)
		go func() { sent <- upload(c) }()
		if !poll.Until(patience, time.Millisecond, func() bool { return l.summary(stats.ConnectionSelector{}) == "http/1 backend reads app" }) {
			t.Fatal("the upload is not paused")
		}
		(<-accepted).Close()
		if err := <-sent; err != nil {
			t.Fatal(err)
		}
		l.wantLongPage(c)
	})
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
