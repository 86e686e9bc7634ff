package l7

import (
	"testing"
	"time"
)

func TestIdleTimeoutsOfBackendsAreEstimated(t *testing.T) {
	const s = time.Second
	for _, c := range []struct {
		name  string
		ended []time.Duration
		idle  time.Duration
		ends  bool
	}{
		{"no connection ended", nil, 5 * s, false},
		{"one ended", []time.Duration{5 * s}, 5 * s, false},
		{"two ended alike", []time.Duration{5 * s, 5*s + 3*time.Millisecond}, 5 * s, true},
		{"a moment before", []time.Duration{5 * s, 5 * s}, 5*s - 50*time.Millisecond, true},
		{"long before", []time.Duration{5 * s, 5 * s}, 4 * s, false},
		{"long after", []time.Duration{5 * s, 5 * s}, 6 * s, false},
		{"a restart between", []time.Duration{5 * s, 5 * s, s}, 5 * s, false},
	} {
		var r idleTimeoutEstimate
		for _, d := range c.ended {
			r.observe(d)
		}
		if got := r.expiresSoon(c.idle); got != c.ends {
			t.Errorf("%s: got %v", c.name, got)
		}
		if c.idle > 5*s && r.expiresSoon(5*s) {
			t.Errorf("%s: the rule outlives a connection that stayed open", c.name)
		}
	}
}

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
			l.await(func() bool { return l.proxy.server.threads[0].counts.stale.Load() == uint64(o.conns.Load()) })
		}
		c.get("/").want(t, "200", "ok")
		before := o.conns.Load()
		time.Sleep(keeps - idleMargin(keeps)/2)
		c.get("/").want(t, "200", "ok")
		if o.conns.Load() != before {
			return
		}
	}
	t.Error("the requests went to connections that the backend was about to close")
}
