package loop

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/pace"
)

const (
	// A loop counts as idle once it has had no events for idleAfter.
	idleAfter = time.Second
	// idlePause is the longest that a Pacer waits while all loops are idle.
	idlePause = 2 * time.Second
)

// sleepIdle replaces Loop.sleep while the loop has only timers to run, to save CPU time.
//
// Loop.sleep would make a new blocking system call after every timer. Such calls are costly: during each one, the Go
// runtime's monitor thread wakes up 60 times before it reclaims the caller's processor (P). sleepIdle leaves the
// blocking to a helper goroutine, whose single call lasts until the next event. The loop itself waits for that
// goroutine or for an ordinary Go timer.
func (l *Loop) sleepIdle(timeout time.Duration) (int, error) {
	l.idleSince.Store(int64(l.lastEvent))
	l.idle.Store(true)
	if l.readable == nil {
		l.readable = make(chan struct{})
		go awaitReadable(l.epoll, l.readable)
	}
	if l.idleTimer == nil {
		l.idleTimer = time.NewTimer(timeout)
	}
	l.idleTimer.Reset(timeout)
	select {
	case <-l.readable:
		l.readable = nil
	case <-l.idleTimer.C:
	}
	return l.poll(0)
}

// awaitReadable closes done when fd is readable. It ignores errors, because the loop's own epoll call will report them.
func awaitReadable(fd int, done chan<- struct{}) {
	defer close(done)
	for {
		if _, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, -1); err != unix.EINTR {
			return
		}
	}
}

// endIdleWait ends the goroutine of sleepIdle.
func (l *Loop) endIdleWait() {
	if l.readable != nil {
		l.signal()
		<-l.readable
		l.readable = nil
	}
}

// Idle returns the time since the loop's last event if the loop is idle, and 0 otherwise. Any thread may call it.
func (l *Loop) Idle() time.Duration {
	if !l.idle.Load() {
		return 0
	}
	return l.Clock() - time.Duration(l.idleSince.Load())
}

// noteEvents ends the idle state.
func (l *Loop) noteEvents() {
	l.lastEvent = l.now
	if !l.idle.Load() {
		return
	}
	l.idle.Store(false)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.pacers {
		select {
		case w <- struct{}{}:
		default:
		}
	}
}

// Pacer is a ticker for a background goroutine. It slows down while all loops are idle, when there is little to check.
type Pacer struct {
	loops []*Loop
	woken chan struct{}
	timer *time.Timer // reused, so that a busy proxy allocates nothing
}

// NewPacer returns a pacer for one goroutine. It stays registered with the loops.
func NewPacer(loops []*Loop) *Pacer {
	w := &Pacer{loops, make(chan struct{}, 1), time.NewTimer(idlePause)}
	for _, l := range loops {
		l.mu.Lock()
		l.pacers = append(l.pacers, w.woken)
		l.mu.Unlock()
	}
	return w
}

// Wait normally waits for one interval. If all loops are idle, it first waits for one of them to get an event, and only
// then starts the interval. If no event comes within idlePause, it returns anyway. Pass busy = true to skip the wait
// for an event. Wait returns false if ctx has ended.
func (w *Pacer) Wait(ctx context.Context, interval time.Duration, busy bool) bool {
	select {
	case <-w.woken: // discard a wake-up from an earlier event
	default:
	}
	if !busy && !slices.ContainsFunc(w.loops, func(l *Loop) bool { return !l.idle.Load() }) {
		select {
		case <-w.woken:
		case <-pace.After(idlePause):
			return true
		case <-ctx.Done():
			return false
		}
	}
	w.timer.Reset(interval)
	select {
	case <-w.timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
