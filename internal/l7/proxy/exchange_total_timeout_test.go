package proxy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// timeout.total limits a request with all its attempts, even if it makes progress.
func TestTheTotalTimeoutEndsARequest(t *testing.T) {
	t.Parallel()
	const chunk = "1\r\nx\r\n"
	start := func(t *testing.T, timeouts, request string) (l *lab, client, backend *peer) {
		addr, accepted := startPassiveOrigin(t)
		l = startLab(t, labOptions{}, bounded("body_rate: off", "timeout: { "+timeouts+" }", addr))
		client, backend = l.dial().send(request), <-accepted
		backend.request()
		return l, client, backend
	}
	keepSending := func(l *lab, from, to *peer) {
		for i := range 2 {
			l.advance(totalTimeout / 3)
			from.send(chunk)
			if got := to.body(len(chunk)); got != chunk {
				l.t.Fatalf("chunk %d: got %q", i, got)
			}
		}
	}
	t.Run("no head", func(t *testing.T) {
		l, client, _ := start(t, "total: 10s", asking)
		l.expire(10*time.Second, client)
		client.response().want(t, "504", "504 Gateway Timeout: upstream_timeout\n")
	})
	t.Run("a body that goes on and on", func(t *testing.T) {
		l, client, backend := start(t, "idle: 9h", asking)
		backend.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
		client.head()
		keepSending(l, backend, client)
		l.expire(totalTimeout/3, client)
		client.wantClosed(t)
	})
	t.Run("a request's body that goes on and on", func(t *testing.T) {
		l, client, backend := start(t, "idle: 9h", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"+chunk)
		backend.body(len(chunk))
		keepSending(l, client, backend)
		l.expire(totalTimeout/3, client)
		client.response().want(t, "408", "408 Request Timeout: client_timeout\n")
	})
}

func TestTheTotalTimeoutEndsAGeneratedBodyThatTheClientDoesNotRead(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	ended := make(chan string, 1)
	long := l7.Filter{
		Request: func(*l7.Session) (*l7.Response, error) { return &l7.Response{Body: make([]byte, 16<<20)}, nil },
		Log:     func(_ *l7.Session, err error) { ended <- fmt.Sprint(err) },
	}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"long": long}},
		routed("timeout: { total: 1s }, filters: [long]", "127.0.0.1:1"))
	l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.outlast(time.Second)
	if got := <-ended; !strings.Contains(got, string(lb.ClientTimeout)) {
		t.Errorf("the request ended with %s, want %s", got, lb.ClientTimeout)
	}
}

func TestTunnelsHaveNoTotalTimeout(t *testing.T) {
	t.Parallel()
	addr, accepted := startPassiveOrigin(t)
	l := startLab(t, labOptions{}, pool(addr))
	client := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")
	backend := <-accepted
	backend.request()
	backend.send("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")
	client.response()
	for hour := range 26 {
		l.advance(59 * time.Minute)
		backend.send("hello")
		if got := client.body(5); got != "hello" {
			t.Fatalf("hour %d: got %q", hour, got)
		}
	}
}
