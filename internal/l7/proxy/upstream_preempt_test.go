package proxy

import (
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
)

// Round robin picks the first backend for the third request, but the stalled reader occupies the second.
func TestAWaiterForAnyBackendPreemptsAStalledReaderAtAnyBackend(t *testing.T) {
	t.Parallel()
	working := make(chan bool, 1)
	script := func(c *peer) {
		switch head := c.request(); {
		case strings.Contains(head, "/work"):
			working <- true
			<-t.Context().Done()
		case strings.Contains(head, "/download"):
			c.send("HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n").send(longPage)
			<-t.Context().Done()
		default:
			c.send(ok)
		}
	}
	document := routed("timeout: { idle: 8h, request: 8h }", startOrigin(t, script).addr, startOrigin(t, script).addr)
	l := startLab(t, labOptions{},
		strings.Replace(document, "app: {", "app: { balance: round_robin, connections: { requests: 1, wait: 1m },", 1))
	l.dial().send("GET /work HTTP/1.1\r\nHost: a\r\n\r\n")
	<-working
	newPeer(t, dialWithBuffer(t, l.addr, 4<<10)).send("GET /download HTTP/1.1\r\nHost: a\r\n\r\n").head()
	l.advanceUntil(time.Second, func() (isStalled bool) {
		runOnLoop(l, func() {
			for _, x := range l.proxy.engine.Threads[0].Active {
				isStalled = isStalled || x.ClientStalled() > 10*time.Second
			}
		})
		return isStalled
	})
	waiter := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.await(func() bool { return l.queued() == 1 })
	l.advance(2 * time.Second)
	waiter.response().want(t, "200", "ok")
	if got := l.proxy.FailedRequests(); len(got) != 1 || got[0].Path != "/download" || got[0].Reason != lb.Overload {
		t.Errorf("got %+v", got)
	}
}
