package proxy

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
)

func TestConnectionsThatTheBackendIsAboutToCloseAreNotUsed(t *testing.T) {
	const keeps = 300 * time.Millisecond
	o := startOrigin(t, func(c *peer) {
		idle := time.AfterFunc(patience, func() { c.Close() })
		for c.request() != "" {
			c.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
			idle.Reset(keeps)
		}
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial()
	for range 5 { // a delay of this process can spoil a measurement of the time
		for range 2 {
			c.get("/").want(t, "200", "ok")
			l.await(func() bool { return l.proxy.server.Threads[0].Counts.Stale.Load() == uint64(o.conns.Load()) })
		}
		c.get("/").want(t, "200", "ok")
		before := o.conns.Load()
		time.Sleep(keeps - engine.IdleMargin(keeps)/2)
		c.get("/").want(t, "200", "ok")
		if o.conns.Load() != before {
			return
		}
	}
	t.Error("the requests went to connections that the backend was about to close")
}
