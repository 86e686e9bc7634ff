package proxy

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestAnnouncedRequestLimitsAreRespected(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for announced, want := range map[string]int64{
		"": 1, "timeout=5, max=100": 1, "timeout=5, max=2": 2, "max=1": 4, "max=0": 4, "timeout=0": 4, "Timeout=0": 4, "5": 1,
	} {
		o := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nKeep-Alive: "+announced+"\r\nContent-Length: 2\r\n\r\nok"))
		c := startLab(t, labOptions{}, pool(o.addr)).dial()
		for range 4 {
			c.get("/").want(t, "200", "ok")
		}
		if n := o.conns.Load(); n != want {
			t.Errorf("Keep-Alive: %s: %d connections for 4 requests, want %d", announced, n, want)
		}
	}
}

// Some servers only announce their timeout to clients that send Connection: keep-alive.
func TestFirstRequestsOfAConnectionSendKeepAlive(t *testing.T) {
	t.Parallel()
	heads := make(chan string, 2)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			heads <- head
			c.send(ok)
		}
	})
	c := startLab(t, labOptions{}, pool(o.addr)).dial()
	for _, want := range []string{"keep-alive", ""} {
		c.get("/").want(t, "200", "ok")
		if got := field(<-heads, "connection"); got != want {
			t.Errorf("Connection: got %q, want %q", got, want)
		}
	}
}

func TestUpgradeFieldsOfA426AreForwarded(t *testing.T) {
	t.Parallel()
	for _, connection := range []string{"Connection: upgrade\r\n", "Connection: close\r\n", ""} {
		o := startOrigin(t, respondWith("HTTP/1.1 426 Upgrade Required\r\n"+connection+"Upgrade: websocket\r\nContent-Length: 2\r\n\r\nno"))
		l := startLab(t, labOptions{}, pool(o.addr))
		for _, wish := range []string{"", "Connection: close\r\n"} {
			res := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n" + wish + "\r\n").response()
			res.want(t, "426", "no")
			nominated := field(res.head, "connection")
			if field(res.head, "upgrade") != "websocket" || !strings.HasSuffix(nominated, "upgrade") ||
				strings.HasPrefix(nominated, "close") != (wish != "") {
				t.Errorf("%q, %q: got %s", connection, wish, res.head)
			}
		}
		if res, _ := l.do(l.h2c(), "GET", "/", nil); res.StatusCode != 426 {
			t.Errorf("HTTP/2: got %d", res.StatusCode)
		}
	}
}
