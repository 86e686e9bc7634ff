// Package loop serves many connections with few threads. A goroutine per connection would cost a stack while it is
// idle, and a switch for each event. So each thread runs one epoll loop, which handles connections, a timer wheel,
// buffers and wake-ups from other threads. One iteration of the loop is called a turn. It is used like this:
//
//	l, err := loop.New()
//	err = conn.Init(l, fd, user) // the loop calls user.Received with the input
//	err = l.Run(ctx)
//
// A Loop and everything that belongs to it may only be used from its own thread, which
// means from within its callbacks. Exceptions are Post, Conn.Steal and the methods that say
// so. A callback must not block. Start reading at Loop.Run, then Conn.
package loop

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// MaxIO is the maximum size of one read, in bytes. Reads must be short, because the garbage collector has to wait
	// for a raw system call to return before it can stop the world.
	MaxIO = 256 << 10
	// maxWrite bounds one write. It fits the largest read plus HTTP and TLS framing.
	maxWrite = MaxIO + 8<<10
	// maxSleep is the longest that a loop sleeps at a time. This bounds how long a loop that fails to wake up goes
	// unnoticed, because LastTurn shows no delay until the planned wake-up time.
	maxSleep = 2 * time.Second
	// A turn that takes longer than slowTurn counts as slow.
	slowTurn = 10 * time.Millisecond
)

// Loop is the event loop of one thread.
type Loop struct {
	epoll  int
	wake   int
	table  []*[pageSize]entry // the targets of epoll events; split into pages to grow without copying
	free   []uint32           // free indices of table
	events [256]unix.EpollEvent
	input  []byte // the buffer for all reads
	pipe   pipe   // the pipe for all splices

	testClock func() time.Time // nil outside tests; see UseClock

	start   time.Time
	now     time.Duration // when this turn began, measured from start
	wall    time.Time     // wall-clock time at wallAt
	wallAt  time.Duration
	waited  bool // the loop has waited for events since the last turn
	stopped bool

	minRate int64 // bytes per second that the peer of a blocked write has to read

	wheel    wheel
	dirty    []*Conn  // connections with output to flush in this turn
	deferred []Runner // work to run at the end of this turn
	last     Runner   // see Last
	spare    buffers

	dialsStarted int // connections begun in this turn
	// secondDials holds the fallback address (Remote.Second) of each dial in progress, if it has one.
	secondDials    map[*Conn]Remote
	queuedDials    []dial // connections to begin in a later turn
	priorityDials  []dial // like queuedDials, for those with Remote.Priority
	lastDialNumber uint32 // number of the last queued dial
	canceledDials  int    // at most this many entries in the two dial queues have been cancelled

	memoryPressure memoryPressure

	freeStalls []*stall // for reuse

	pollFor   time.Duration // how long the loop polls after an event before it sleeps
	pollLeft  time.Duration // what is left of pollFor
	sleeper   sleeper
	lastEvent time.Duration // the time of the last turn that had an event
	idle      atomic.Bool   // the loop has had no event for idleAfter
	idleSince atomic.Int64  // a copy of lastEvent for other threads, valid while idle is set
	alarm     alarm

	mu      sync.Mutex
	pacers  []chan<- struct{} // see Pacer; guarded by mu
	posted  []func()          // functions posted by other threads; guarded by mu
	stolen  []*Conn           // see ForgetLater; guarded by mu
	running []func()          // the posted functions that are being run; swapped with Loop.posted to reuse memory

	// lastTurn tells other threads when the last turn began. While the loop waits, it holds the planned wake-up time.
	lastTurn     atomic.Int64
	slowTurns    atomic.Uint64
	acceptPauses atomic.Uint64
	turns        atomic.Uint64
	flushing     atomic.Int64 // connections that close after their output is written
	waiting      atomic.Bool  // the loop is between two turns, and waits for events

	goroutine atomic.Int64 // the ID of the goroutine that called Run
}

// entry is the target of epoll events. An event's data holds the entry's index in the table and its generation.
type entry struct {
	generation uint32
	target     target
}

// pageSize is the number of entries by which the table grows.
const pageSize = 256

// target handles the events of a descriptor.
type target interface{ ready(events uint32) }

// Runner is work for the end of a turn; see Loop.Later.
type Runner interface{ RunLater() }

// epoch is the moment from which all loops measure time, so that their times are comparable. It is maxAge before the
// process's start, rounded down to a multiple of idlePause. The rounding aligns SetPeriodic's timers with those in
// package pace, so that one wake-up serves both.
var epoch = func() time.Time {
	now := time.Now()
	return now.Add(-maxAge - time.Duration(now.UnixNano())%idlePause)
}()

// maxAge keeps the times positive that a handover brings from before the process's start. So a time of 0 always means
// "never", and is earlier than any other.
const maxAge = 10 * 365 * 24 * time.Hour

// New creates a loop. Run closes it; without Run, call Close.
func New() (*Loop, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create epoll: %w", err)
	}
	wake, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		unix.Close(epoll)
		return nil, fmt.Errorf("create eventfd: %w", err)
	}
	l := &Loop{epoll: epoll, wake: wake, start: epoch, input: make([]byte, MaxIO), pollFor: shortPoll}
	l.sleeper.init(epoll)
	l.memoryPressure.loop, l.memoryPressure.readKernel = l, kernelPressure()
	l.wheel.init()
	l.startClock()
	if err := l.alarm.open(); err != nil {
		l.Close()
		return nil, err
	}
	if _, _, err := l.register(wake, unix.EPOLLIN, (*waker)(l)); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// startClock takes the first reading of the clock.
func (l *Loop) startClock() {
	l.readWall()
	l.now, l.lastEvent = l.wallAt, l.wallAt
	l.wheel.lastTick = int64(l.now / Tick)
	l.lastTurn.Store(int64(l.now))
}

// UseClock makes the loop call now in place of time.Now, so that a test decides when timers expire. Call it before Run
// and before setting a timer. After moving the clock, wake the loop with Post. If now is nil, the loop uses real time.
func (l *Loop) UseClock(now func() time.Time) {
	l.testClock = now
	l.startClock()
}

// Close closes a loop that is not running, along with all its connections and listeners. Their users are not called.
func (l *Loop) Close() {
	l.ForgetStolen()
	for _, page := range l.table {
		for i := range page {
			if c, ok := page[i].target.(interface{ abandon() }); ok {
				c.abandon()
			}
		}
	}
	l.table = nil
	l.sleeper.stop(l.signal)
	l.alarm.close()
	l.pipe.close()
	unix.Close(l.epoll)
	l.mu.Lock()
	defer l.mu.Unlock()
	unix.Close(l.wake)
	l.wake = -1
}

// Run runs the loop on the calling goroutine until ctx ends, then closes it. It returns an
// error only if epoll fails.
func (l *Loop) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { l.Post(func() { l.stopped = true }) })
	defer stop()
	defer l.Close()
	l.goroutine.Store(goroutine())
	for !l.stopped {
		if err := l.turn(); err != nil {
			return err
		}
	}
	return nil
}

// turn waits for events, handles them, runs expired timers and deferred work, and sends
// output.
func (l *Loop) turn() error {
	n, err := l.wait()
	if err != nil {
		return err
	}
	l.tick()
	if n > 0 {
		l.noteEvents()
	}
	l.dispatch(n)
	l.wheel.advance(l.now)
	l.startQueuedDials()
	l.runDeferred()
	l.runLast()
	return nil
}

func (l *Loop) runLast() {
	if r := l.last; r != nil {
		l.last = nil
		r.RunLater()
		l.runDeferred()
	}
}

// Simulate replaces Run in simulations that use testing/synctest. It sets the loop's clock to the given time. Then it
// runs the expired timers, and any work queued by Loop.Post or Loop.Later. It does not poll sockets. The wall clock
// starts at a fixed date, so that runs are repeatable.
func (l *Loop) Simulate(now time.Duration) {
	l.now, l.wall, l.wallAt = now, time.Unix(1<<31, 0), 0
	l.wheel.advance(l.now)
	for range maxRounds {
		l.runDeferred()
		l.runLast()
		l.mu.Lock()
		isDone := len(l.posted) == 0 && l.last == nil
		l.mu.Unlock()
		if isDone {
			return
		}
		(*waker)(l).ready(0)
	}
}

// tick reads the clock once per turn.
func (l *Loop) tick() {
	now := l.Clock()
	l.countSlowTurn(now)
	l.now = now
	l.lastTurn.Store(int64(l.now))
	if l.now-l.wallAt >= time.Second {
		l.readWall()
	}
	l.turns.Add(1)
	l.alarm.postpone(now)
}

// readWall reads the wall clock again. The wall clock can drift from the monotonic clock: it may be set at any time,
// and it advances while a virtual machine is suspended.
func (l *Loop) readWall() {
	l.wall = l.WallClock()
	l.wallAt = l.wall.Sub(l.start)
}

// countSlowTurn increments slowTurns if the last turn took too long. It is called before a wait, and again when the
// next turn begins. After a wait it skips the check, so that the waiting does not count as work.
func (l *Loop) countSlowTurn(end time.Duration) {
	if !l.waited && end-l.now > slowTurn {
		l.slowTurns.Add(1)
	}
	l.waited = false
}

// dispatch handles the first n events in l.events. It skips an event whose generation is outdated, because an earlier
// event in this turn has closed that descriptor.
func (l *Loop) dispatch(n int) {
	for i := range n {
		e := &l.events[i]
		entry := l.entry(uint32(e.Fd))
		if entry.generation == uint32(e.Pad) && entry.target != nil {
			entry.target.ready(e.Events)
		}
	}
}

// maxRounds bounds how often output and deferred work may trigger each other in one turn.
const maxRounds = 8

// runDeferred runs deferred work and flushes output until neither is left. After maxRounds, it leaves the rest to the
// next turn.
func (l *Loop) runDeferred() {
	for range maxRounds {
		if len(l.deferred) == 0 && len(l.dirty) == 0 {
			return
		}
		l.runCallbacks()
		l.flush()
	}
}

func (l *Loop) runCallbacks() {
	n := len(l.deferred)
	for i := range n {
		l.deferred[i].RunLater()
	}
	l.deferred = slices.Delete(l.deferred, 0, n)
}

func (l *Loop) flush() {
	n := len(l.dirty)
	for i := range n {
		c := l.dirty[i]
		c.dirty = false
		if !c.blocked { // a blocked connection is flushed when EPOLLOUT arrives
			c.flush()
		}
	}
	l.dirty = slices.Delete(l.dirty, 0, n)
}

// Later runs r at the end of this turn, after all events.
func (l *Loop) Later(r Runner) { l.deferred = append(l.deferred, r) }

// Last runs r after the output of this turn has been sent. If r calls Last again, the loop first handles its events. This
// lets long work proceed piece by piece. A loop has only one such Runner.
func (l *Loop) Last(r Runner) { l.last = r }

// Now returns the loop time at the start of this turn. Loop time is measured from a moment that all loops share.
func (l *Loop) Now() time.Duration { return l.now }

// Time returns Now as a wall-clock time.
func (l *Loop) Time() time.Time { return l.At(l.now) }

// Clock returns the current loop time. Unlike Now, it reads the clock.
func (l *Loop) Clock() time.Duration {
	if l.testClock != nil {
		return l.testClock().Sub(l.start)
	}
	return time.Since(l.start)
}

// WallClock returns the current wall-clock time. Unlike Time, it reads the clock. Any thread may call it.
func (l *Loop) WallClock() time.Time {
	if l.testClock != nil {
		return l.testClock()
	}
	return time.Now()
}

// At converts a result of Now to a wall-clock time.
func (l *Loop) At(d time.Duration) time.Time { return l.wall.Add(d - l.wallAt) }

// LastTurn returns when the last turn began. A waiting loop is not stuck, so for such a loop LastTurn returns the
// current time, up to the planned wake-up time. The result has a monotonic clock reading, so changes to the wall clock
// do not affect time.Since. Any thread may call it.
func (l *Loop) LastTurn() time.Time {
	return l.start.Add(min(time.Duration(l.lastTurn.Load()), l.Clock()))
}

// AcceptPauses returns how often a listener paused because no descriptor was free. Any
// thread may call it.
func (l *Loop) AcceptPauses() uint64 { return l.acceptPauses.Load() }

// Flushing returns how many connections will close after their output is written. Any
// thread may call it.
func (l *Loop) Flushing() int { return int(l.flushing.Load()) }

// SlowTurns returns how many turns took more than 10 ms. Any thread may call it.
func (l *Loop) SlowTurns() uint64 { return l.slowTurns.Load() }

// Turns returns the number of turns. Any thread may call it.
func (l *Loop) Turns() uint64 { return l.turns.Load() }

// PressureClosed returns how many connections ended with ErrMemoryPressure. Any thread may
// call it.
func (l *Loop) PressureClosed() uint64 { return l.memoryPressure.closed.Load() }

// Goroutine returns the number of the loop's goroutine, as it appears in tracebacks, or 0
// before Run. Any thread may call it.
func (l *Loop) Goroutine() int64 { return l.goroutine.Load() }

// goroutine returns the number of the calling goroutine. It parses a traceback, because Go offers no other way.
func goroutine() (n int64) {
	var b [32]byte
	for _, c := range b[len("goroutine "):runtime.Stack(b[:], false)] {
		if c < '0' || c > '9' {
			break
		}
		n = n*10 + int64(c-'0')
	}
	return n
}

// SetMinRate sets how fast a client must read while writes to it are blocked. Slower connections are closed with ErrSlow.
// If the rate is 0, any progress is enough.
func (l *Loop) SetMinRate(bytesPerSecond int64) { l.minRate = bytesPerSecond }

// MinBytes returns how many bytes a peer must read within d to meet SetMinRate. It is at least 1.
func (l *Loop) MinBytes(d time.Duration) int64 { return max(1, int64(float64(l.minRate)*d.Seconds())) }

// Input returns the buffer that connections of this loop read into. Other readers on the
// loop may use it. Its content is valid until the callback returns.
func (l *Loop) Input() []byte { return l.input }

// IsInput reports whether p points into the loop's read buffer; see Input. No other thread reads that buffer, including
// the part beyond len(p).
func (l *Loop) IsInput(p []byte) bool {
	return cap(p) > 0 && &p[:cap(p)][cap(p)-1] == &l.input[MaxIO-1]
}

// Post runs f on the loop soon. Any thread may call it. If the loop has ended, f does not
// run.
func (l *Loop) Post(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.posted = append(l.posted, f)
	if len(l.posted) == 1 && l.wake >= 0 {
		l.signal()
	}
}

// signal makes epoll report an event.
func (l *Loop) signal() {
	one := [8]byte{1}
	_, _ = raw(unix.SYS_WRITE, l.wake, one[:]) // fails only if the counter is full, which also wakes the loop
}

// waker adapts a Loop to the target interface, to handle wake-ups from the loop's eventfd.
type waker Loop

func (w *waker) ready(uint32) {
	l := (*Loop)(w)
	var count [8]byte
	_, _ = raw(unix.SYS_READ, l.wake, count[:]) // fails only if the counter is already zero
	l.mu.Lock()
	l.posted, l.running = l.running[:0], l.posted
	l.mu.Unlock()
	for i, f := range l.running {
		l.running[i] = nil
		f()
	}
}
