package engine

import (
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/config"
)

// idleModel uses the connections of an endpoint as requests do, from the test's goroutine.
type idleModel struct {
	t       rapid.TB
	engine  *Engine
	backend *Backend
	used    []*ClientH1
	peers   []int
}

func newIdleModel(t rapid.TB, threads, limit int) *idleModel {
	m := &idleModel{t: t}
	m.backend = backendWith(&config.PoolLimits{Idle: limit, PerBackend: 1024, DefaultPerBackend: true, IdleTimeout: time.Hour})
	var err error
	m.engine, err = New(Options{Threads: threads})
	if err != nil {
		t.Fatal(err)
	}
	m.backend.Endpoint, err = newEndpoint(endpointKey{Address: "127.0.0.1:1", noTLS: true}, threads)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func (m *idleModel) close() {
	m.engine.CloseLoops()
	for _, fd := range m.peers {
		unix.Close(fd)
	}
}

// begin takes or opens a connection, and reports whether it opened one.
func (m *idleModel) begin(thread int) (opened bool) {
	th, e := m.engine.Threads[thread], m.backend.Endpoint
	m.backend.Load.Active.Add(1)
	c := e.takeIdle(th, &m.backend.Pool.Config.Connections, connectionScope{})
	opened = c == nil
	if opened {
		fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			m.t.Fatal(err)
		}
		c = &ClientH1{Thread: th, Endpoint: e, Limits: &m.backend.Pool.Config.Connections, MaxAge: time.Hour, State: ClientIdle}
		if err := c.Conn.Init(th.Loop, fds[1], c); err != nil {
			m.t.Fatal(err)
		}
		c.Transport, m.peers = &c.Conn, append(m.peers, fds[0])
		e.Open.Add(1)
	}
	m.used = append(m.used, c)
	return opened
}

func (m *idleModel) end(i int, reusable bool) {
	c := m.used[i]
	m.used = slices.Delete(m.used, i, i+1)
	m.backend.Load.Active.Add(-1)
	if reusable {
		c.Endpoint.AddIdle(c, c.Limits)
	} else {
		c.Close()
	}
}

func (m *idleModel) count() (unused, kept int) {
	e := m.backend.Endpoint
	for i := range e.IdleByThread {
		unused += e.IdleByThread[i].Len()
	}
	return unused, int(e.Idle.Load()) - unused
}

func TestKeptPermitsNeitherExceedTheLimitNorHideAConnection(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		limit := rapid.IntRange(0, 12).Draw(t, "limit")
		m := newIdleModel(t, 3, limit)
		defer m.close()
		e, thread := m.backend.Endpoint, rapid.IntRange(0, 2)
		t.Repeat(map[string]func(*rapid.T){
			"begin": func(t *rapid.T) {
				i := thread.Draw(t, "thread")
				unused, _ := m.count()
				if m.begin(i) && unused > 0 {
					t.Fatalf("a connection was opened beside %d idle ones", unused)
				}
				if _, kept := m.count(); unused == 0 && kept > 0 && e.Open.Load() > int64(limit/2+1) {
					t.Fatalf("a failed search near the limit leaves %d permits, for which waiters would be woken", kept)
				}
			},
			"end": func(t *rapid.T) {
				if len(m.used) > 0 {
					m.end(rapid.IntRange(0, len(m.used)-1).Draw(t, "request"), rapid.IntRange(0, 3).Draw(t, "reusable") > 0)
				}
			},
			"evict": func(t *rapid.T) {
				if !e.evict(m.engine.Threads[thread.Draw(t, "thread")]) && e.Idle.Load() != 0 {
					t.Fatalf("a failed eviction leaves %d permits, for which waiters would be woken", e.Idle.Load())
				}
			},
			"sweep": func(t *rapid.T) {
				for _, th := range m.engine.Threads {
					e.sweep(th)
				}
				if e.Idle.Load() > e.Open.Load() {
					t.Fatalf("%d permits remain for %d connections", e.Idle.Load(), e.Open.Load())
				}
			},
			"": func(t *rapid.T) {
				if unused, kept := m.count(); kept < 0 || unused > limit || unused+len(m.used) != int(e.Open.Load()) {
					t.Fatalf("%d idle, %d kept, %d used; Idle is %d and Open %d", unused, kept, len(m.used), e.Idle.Load(), e.Open.Load())
				}
			},
		})
	})
}
