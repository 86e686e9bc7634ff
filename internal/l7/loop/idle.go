package loop

import (
	"context"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/pace"
)

const (
	// A loop counts as idle once it has had no events for idleAfter.
	idleAfter = time.Second
	// idlePause is the longest that a Pacer waits while all loops are idle.
	idlePause = 2 * time.Second
)

// noteQuiet begins the idle state if the last event was long enough ago.
func (l *Loop) noteQuiet(now time.Duration) {
	if now-l.lastEvent >= idleAfter {
		l.idleSince.Store(int64(l.lastEvent))
		l.idle.Store(true)
	}
}

// Idle returns the time since the loop's last event if the loop is idle, and 0 otherwise. Any thread may call it.
func (l *Loop) Idle() time.Duration {
	if !l.idle.Load() {
		return 0
	}
	return l.Clock() - time.Duration(l.idleSince.Load())
}

// noteEvents ends the idle state, and makes the loop poll again.
func (l *Loop) noteEvents() {
	l.lastEvent, l.pollLeft = l.now, l.pollFor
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
