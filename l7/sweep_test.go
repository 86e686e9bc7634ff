package l7

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/config"
)

func TestManyEndpointsAreSweptInSeveralSteps(t *testing.T) {
	p, err := New(Options{Threads: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer p.engine.closeLoops()
	th, limits := p.engine.threads[0], &config.PoolLimits{Idle: 1, IdleTimeout: time.Minute}
	all := make([]*endpoint, 2*sweepAtOnce+10)
	for i := range all {
		all[i] = &endpoint{idleByThread: make([]idleConnections, 1)}
	}
	p.engine.endpointList.Store(&all)
	var old []*clientH1 // one connection in each step
	for _, i := range []int{0, sweepAtOnce, len(all) - 1} {
		old = append(old, addIdleConn(t, th, all[i], limits, expired))
	}
	for turn := range old {
		th.Expired(nil)
		for i, c := range old {
			if c.conn.Closed() != (i <= turn) {
				t.Errorf("after turn %d, connection %d is closed: %t", turn, i, c.conn.Closed())
			}
		}
	}
}

// expired is the maximum age of a connection that the next sweep closes.
const expired time.Duration = -1

// addIdleConn adds a new idle connection with a maximum age.
func addIdleConn(t *testing.T, th *thread, e *endpoint, limits *config.PoolLimits, maxAge time.Duration) *clientH1 {
	t.Helper()
	c := &clientH1{thread: th, endpoint: e, limits: limits, maxAge: maxAge, state: clientIdle, openedAt: th.loop.Now()}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fds[0]) })
	if err := c.conn.Init(th.loop, fds[1], c); err != nil {
		t.Fatal(err)
	}
	c.transport = &c.conn
	e.addIdle(c, limits)
	return c
}

// After a sweep, only an expired or stale connection may cause another one.
func TestASweepFindsConnectionsThatExpireEarlierThanOthers(t *testing.T) {
	p, err := New(Options{Threads: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer p.engine.closeLoops()
	th, e := p.engine.threads[0], &endpoint{idleByThread: make([]idleConnections, 1)}
	limits := &config.PoolLimits{Idle: 9, IdleTimeout: time.Minute}
	fresh := addIdleConn(t, th, e, limits, time.Hour)
	e.sweep(th)
	if got, want := e.idleByThread[0].nextExpiry, th.loop.Now()+limits.IdleTimeout; got != want {
		t.Errorf("the next sweep is at %v, want %v", got, want)
	}
	old := addIdleConn(t, th, e, limits, expired)
	if e.sweep(th); !old.conn.Closed() || fresh.conn.Closed() {
		t.Errorf("closed: the old connection %t, the fresh one %t", old.conn.Closed(), fresh.conn.Closed())
	}
	e.staleBefore.Store(int64(fresh.openedAt) + 1)
	if e.sweep(th); !fresh.conn.Closed() {
		t.Error("a stale connection is still open")
	}
}
