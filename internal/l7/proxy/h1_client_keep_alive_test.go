package proxy

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
)

func TestConnectionsThatTheBackendIsAboutToCloseAreNotUsed(t *testing.T) {
	t.Parallel()
	const keeps = 5 * time.Second
	accepted := make(chan *peer, 4)
	o := startOrigin(t, func(c *peer) {
		accepted <- c
		respondWith(ok)(c)
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial()
	for closed := range uint64(2) {
		c.get("/").want(t, "200", "ok")
		l.advance(keeps)
		(<-accepted).Close()
		l.await(func() bool { return l.proxy.server.Threads[0].Counts.Stale.Load() == closed+1 })
	}
	c.get("/").want(t, "200", "ok")
	l.advance(keeps - engine.IdleMargin(keeps)/2)
	c.get("/").want(t, "200", "ok")
	if o.conns.Load() != 4 {
		t.Error("the request went to a connection that the backend was about to close")
	}
}
