package engine

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/config"
)

func TestManyEndpointsAreSweptInSeveralSteps(t *testing.T) {
	p, err := New(Options{Threads: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer p.CloseLoops()
	th, limits := p.Threads[0], &config.PoolLimits{Idle: 1, IdleTimeout: time.Minute}
	all := make([]*Endpoint, 2*sweepAtOnce+10)
	for i := range all {
		all[i] = &Endpoint{IdleByThread: make([]idleConnections, 1)}
	}
	p.EndpointList.Store(&all)
	var old []*ClientH1 // one connection in each step
	for _, i := range []int{0, sweepAtOnce, len(all) - 1} {
		old = append(old, addIdleConn(t, th, all[i], limits, expired))
	}
	for turn := range old {
		th.Expired(nil)
		for i, c := range old {
			if c.Conn.Closed() != (i <= turn) {
				t.Errorf("after turn %d, connection %d is closed: %t", turn, i, c.Conn.Closed())
			}
		}
	}
}

// expired is the maximum age of a connection that the next sweep closes.
const expired time.Duration = -1

// addIdleConn adds a new idle connection with a maximum age.
func addIdleConn(t *testing.T, th *Thread, e *Endpoint, limits *config.PoolLimits, maxAge time.Duration) *ClientH1 {
	t.Helper()
	c := &ClientH1{Thread: th, Endpoint: e, Limits: limits, MaxAge: maxAge, State: ClientIdle, OpenedAt: th.Loop.Now()}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fds[0]) })
	if err := c.Conn.Init(th.Loop, fds[1], c); err != nil {
		t.Fatal(err)
	}
	c.Transport = &c.Conn
	e.AddIdle(c, limits)
	return c
}

// After a sweep, only an expired or stale connection may cause another one.
func TestASweepFindsConnectionsThatExpireEarlierThanOthers(t *testing.T) {
	p, err := New(Options{Threads: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer p.CloseLoops()
	th, e := p.Threads[0], &Endpoint{IdleByThread: make([]idleConnections, 1)}
	limits := &config.PoolLimits{Idle: 9, IdleTimeout: time.Minute}
	fresh := addIdleConn(t, th, e, limits, time.Hour)
	e.sweep(th)
	if got, want := e.IdleByThread[0].nextExpiry, th.Loop.Now()+limits.IdleTimeout; got != want {
		t.Errorf("the next sweep is at %v, want %v", got, want)
	}
	old := addIdleConn(t, th, e, limits, expired)
	e.sweep(th)
	if !old.Conn.Closed() || fresh.Conn.Closed() {
		t.Errorf("closed: the old connection %t, the fresh one %t", old.Conn.Closed(), fresh.Conn.Closed())
	}
	e.staleBefore.Store(int64(fresh.OpenedAt) + 1)
	e.sweep(th)
	if !fresh.Conn.Closed() {
		t.Error("a stale connection is still open")
	}
}

// The newest idle connection is used next, so that the others reach their timeout.
func TestTheNewestIdleConnectionIsUsedFirst(t *testing.T) {
	p, err := New(Options{Threads: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.CloseLoops() })
	th := p.Threads[0]
	e, err := newEndpoint(endpointKey{Address: "127.0.0.1:1", noTLS: true}, 1)
	if err != nil {
		t.Fatal(err)
	}
	limits := &config.PoolLimits{Idle: 3, IdleTimeout: time.Minute, MaxAge: time.Hour}
	var all []*ClientH1
	for range 3 {
		c := &ClientH1{Thread: th, Endpoint: e, Limits: limits, MaxAge: limits.MaxAge, OpenedAt: th.Loop.Now(), State: ClientIdle}
		fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Close(fds[0])
		if err := c.Conn.Init(th.Loop, fds[1], c); err != nil {
			t.Fatal(err)
		}
		c.Transport = &c.Conn
		e.Open.Add(1)
		all = append(all, c)
	}
	for _, c := range all {
		e.AddIdle(c, limits)
	}
	for i := 2; i >= 0; i-- {
		if got := e.takeIdle(th, limits, connectionScope{}); got != all[i] {
			t.Fatalf("%d was not the next", i)
		}
	}
	for _, c := range all {
		e.AddIdle(c, limits)
	}
	all[0].idleSince -= limits.IdleTimeout + 1
	all[1].OpenedAt -= limits.MaxAge + 1
	e.sweep(th)
	if !all[0].Conn.Closed() || !all[1].Conn.Closed() || all[2].Conn.Closed() || e.Idle.Load() != 1 || e.Open.Load() != 1 {
		t.Errorf("closed: %v %v %v, %d idle", all[0].Conn.Closed(), all[1].Conn.Closed(), all[2].Conn.Closed(), e.Idle.Load())
	}
	if e.takeIdle(th, limits, connectionScope{source: netip.MustParseAddrPort("192.0.2.1:1")}) != nil {
		t.Error("a connection that is another client's was given away")
	}
	limits.Idle = 1
	e.AddIdle(&ClientH1{Thread: th, Endpoint: e, Limits: limits, State: clientClosed, Transport: &all[2].Conn}, limits)
	if e.Idle.Load() != 1 {
		t.Errorf("%d are kept idle", e.Idle.Load())
	}
}

func backendWith(limits *config.PoolLimits) *Backend {
	return &Backend{Pool: &Pool{Config: &config.Pool{Connections: *limits}}, Load: new(load)}
}
