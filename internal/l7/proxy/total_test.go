package proxy

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// timeout.total limits a request with all its attempts, even if it makes progress.
func TestTheTotalTimeoutEndsARequest(t *testing.T) {
	useRealClock(t, "it waits for timers")
	const total = time.Second // on a busy machine, the origin needs time to begin its response
	for name, c := range map[string]struct {
		origin func(*peer)
		say    string
		more   func(*peer) // sends further data until the end
		want   string      // beginning of the status line; "": the response is aborted
		why    string
	}{
		"no head": {origin: func(c *peer) { c.request(); c.readAll() }, want: "504", why: "504 Gateway Timeout: upstream_timeout\n"},
		"a body that goes on and on": {origin: func(c *peer) {
			c.request()
			c.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
			for err := error(nil); err == nil; time.Sleep(10 * time.Millisecond) {
				_, err = io.WriteString(c, "1\r\nx\r\n")
			}
		}},
		"a request's body that goes on and on": {origin: func(c *peer) { c.request(); c.readAll() },
			say:  "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n",
			more: func(c *peer) { writeSlowly(c, "100\r\n"+strings.Repeat("x", 256)+"\r\n", 1000) },
			want: "408", why: "408 Request Timeout: client_timeout\n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := startOrigin(t, c.origin)
			l := startLab(t, labOptions{}, routed("timeout: { total: "+total.String()+" }", o.addr))
			began := time.Now()
			p := l.dial()
			if c.say == "" {
				c.say = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
			}
			p.send(c.say)
			if c.more != nil {
				c.more(p)
			}
			r := p.response()
			if c.want != "" {
				r.want(t, c.want, c.why)
			} else if !strings.HasSuffix(r.body, "x<cut>") {
				t.Errorf("got %q %q", r.status, shorten(r.body))
			}
			if d := time.Since(began); d < total {
				t.Errorf("over after %v", d)
			}
		})
	}
}

func TestTheTotalTimeoutEndsAGeneratedBodyThatTheClientDoesNotRead(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	useRealClock(t, "it waits for timers")
	ended := make(chan string, 1)
	long := l7.Filter{
		Request: func(*l7.Session) (*l7.Response, error) { return &l7.Response{Body: make([]byte, 16<<20)}, nil },
		Log:     func(_ *l7.Session, err error) { ended <- fmt.Sprint(err) },
	}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"long": long}},
		routed("timeout: { total: 1s }, filters: [long]", "127.0.0.1:1"))
	l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	if got := <-ended; !strings.Contains(got, string(lb.ClientTimeout)) {
		t.Errorf("the request ended with %s, want %s", got, lb.ClientTimeout)
	}
}

func TestTunnelsHaveNoTotalTimeout(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	useRealClock(t, "it waits for timers")
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")
		time.Sleep(4 * time.Second) // longer than timeout.total
		c.send("hello")
	})
	l := startLab(t, labOptions{}, routed("timeout: { total: 3s }", o.addr))
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")
	c.response()
	if got := c.body(5); got != "hello" {
		t.Errorf("got %q", got)
	}
}
