package proxy

import (
	"net"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// The documented defaults, which the tests expect.
const (
	requestTimeout   = time.Minute      // timeout.request
	idleTimeout      = 30 * time.Second // timeout.idle
	writeTimeout     = time.Minute      // timeout.idle, for a reader
	totalTimeout     = 24 * time.Hour   // timeout.total
	connectTimeout   = 2 * time.Second  // connections.connect_timeout
	queueTimeout     = 10 * time.Second // connections.wait
	headTimeout      = 10 * time.Second // head_timeout
	keepAliveTimeout = 75 * time.Second // keepalive_timeout
)

var timeoutsH2 = engine.DefaultTimeoutsH2

// testClock is the clock of all labs that one test starts. It stands still until the test calls advance. So a test can
// use the real timeouts, and a busy host cannot make one expire. The sockets are real.
type testClock struct {
	start  time.Time
	passed atomic.Int64
	flows  atomic.Bool

	mu   sync.Mutex
	labs []*lab
}

// Now adds a nanosecond to each reading, because the proxy compares times to tell which of two events came first.
func (c *testClock) Now() time.Time { return c.start.Add(time.Duration(c.passed.Add(1))) }

var (
	testClocks     sync.Map // maps a testing.TB to its *testClock
	realClockTests sync.Map // holds the names of the tests that have called useRealClock
)

// useRealClock makes the labs of a test and its subtests run in real time. The call must say why. If a pause of the
// process can fail the test, it must also call testenv.SkipIfShort.
func useRealClock(t testing.TB, why string) {
	t.Helper()
	t.Log("this test runs in real time, because " + why)
	realClockTests.Store(t.Name(), true)
}

// clockOf returns the test's clock, or nil if it runs in real time, as all benchmarks do.
func clockOf(t testing.TB) *testClock {
	if _, isBenchmark := t.(*testing.B); isBenchmark {
		return nil
	}
	for name := t.Name(); name != "."; name = path.Dir(name) {
		if _, isReal := realClockTests.Load(name); isReal {
			return nil
		}
	}
	c, existed := testClocks.LoadOrStore(t, &testClock{start: time.Now()})
	if !existed {
		t.Cleanup(func() { testClocks.Delete(t) })
	}
	return c.(*testClock)
}

// catchUp sets the clock to the real time, unless it is already ahead.
func (c *testClock) catchUp() { c.passed.Add(int64(max(0, time.Since(c.Now())))) }

// add makes advance wait for a lab.
func (c *testClock) add(l *lab) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.labs = append(c.labs, l)
}

// advance lets d pass in all labs of the test. They first handle the input that they have, and advance returns once
// the expired timers have run. It does not wait for other goroutines, such as a backend's script or a TLS handshake.
//
// The time passes in steps, because many timeouts are checks that set their timer again.
func (l *lab) advance(d time.Duration) {
	const maxSteps = 32
	step := max(loop.Tick, d/maxSteps)
	l.clock.finishTurns()
	l.clock.finishTurns() // a new request has now reached its backend, too
	for ; d > 0; d -= step {
		l.clock.passed.Add(int64(min(d, step)))
		l.clock.finishTurns()
	}
}

// outlast advances the clock just far enough for a timer of that length to expire.
func (l *lab) outlast(timeout time.Duration) { l.advance(timeout + loop.Tick) }

// expire is like outlast, but also checks that the clients receive nothing until just before the timeout.
func (l *lab) expire(timeout time.Duration, clients ...*peer) {
	l.t.Helper()
	l.advance(timeout - loop.Tick)
	for _, c := range clients {
		if c.hasInput() {
			l.t.Errorf("the proxy has responded or closed before its timeout of %v", timeout)
		}
	}
	l.outlast(loop.Tick)
}

// advanceUntil lets time pass in steps until done returns true. Use it if the timer starts at a moment that the test
// cannot see, or if the proxy acts on another goroutine.
func (l *lab) advanceUntil(step time.Duration, done func() bool) {
	l.t.Helper()
	l.await(func() bool {
		l.clock.finishTurns()
		if done() {
			return true
		}
		l.clock.passed.Add(int64(step))
		return false
	})
}

// hasInput reports whether a read would return at once. It does not work with TLS.
func (p *peer) hasInput() bool {
	readable := p.r.Buffered() > 0
	socket, _ := p.Conn.(*net.TCPConn).SyscallConn()
	socket.Control(func(fd uintptr) {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		readable = readable || n > 0
	})
	return readable
}

// wantSilence checks that the proxy has sent no frame that the test has not read.
func (r *raw) wantSilence() {
	r.t.Helper()
	r.fr.WritePing(false, [8]byte{})
	r.want("PONG")
}

// letTimeFlow makes the clock advance by itself until the test ends. It is for tests that are not about time, but in
// which the proxy polls or backs off. Unlike real time, this time stands still while the process is paused.
func (l *lab) letTimeFlow() {
	if l.clock == nil || l.clock.flows.Swap(true) {
		return
	}
	go func() {
		for ctx := l.t.Context(); ctx.Err() == nil; time.Sleep(loop.Tick / 2) {
			l.clock.passed.Add(int64(loop.Tick / 2))
		}
	}()
}

func (c *testClock) finishTurns() {
	c.mu.Lock()
	labs := slices.Clone(c.labs)
	c.mu.Unlock()
	for _, l := range labs {
		l.finishTurn()
	}
}

// finishTurn returns after the loops have handled the events that their sockets have now.
func (l *lab) finishTurn() {
	for range 3 { // one turn to accept a connection, one to read from it, and one that shows that the second has ended
		for i := range l.proxy.server.Threads {
			l.runOnThread(i, func() {})
		}
	}
}

// runOnLoop runs f on the loop of the first thread, and waits for it.
func runOnLoop(l *lab, f func()) { l.runOnThread(0, f) }

// runOnThread runs f on the loop of a thread, and waits for it. If the lab has stopped, f does not run.
func (l *lab) runOnThread(i int, f func()) {
	done := make(chan struct{})
	l.proxy.server.Threads[i].Loop.Post(func() { f(); close(done) })
	select {
	case <-done:
	case <-l.ended:
	}
}
