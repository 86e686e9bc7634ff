package loop

import (
	"errors"
	"fmt"
	"time"

	"github.com/cirque-lb/lb"
)

var (
	// ErrStalled ends a transfer whose peer reads nothing while output waits. It is wrapped, to add the timeout.
	ErrStalled = errors.New("lbd ended the transfer: the peer read nothing")
	// ErrSlow ends a transfer whose client reads more slowly than Loop.SetMinRate demands.
	ErrSlow = errors.New("lbd ended the transfer: the client is slower than limits.body_rate")
)

// Shortage ends a stalled transfer before its timeout, because others need what it holds.
type Shortage struct {
	Reason lb.Reason
	Limit  string // the setting to raise
}

func (s *Shortage) Error() string {
	return "lbd ended the transfer: the peer is not reading, and " + s.Limit + " is nearly or fully used"
}

const (
	// RateWindow is the time over which a client has to reach the minimum rate.
	RateWindow = 30 * time.Second
	// ShedClientAfter and shedBackendAfter replace a longer timeout during a shortage. Clients go first, because anyone
	// can be one.
	ShedClientAfter  = 5 * time.Second
	shedBackendAfter = 30 * time.Second
)

// Timeout is a configured duration, with the name of its key for the log.
type Timeout struct {
	Key   string
	After time.Duration
}

// DefaultWriteTimeout applies if the configuration sets none. It equals nginx's send_timeout.
var DefaultWriteTimeout = Timeout{"timeout.idle", time.Minute}

// Longer returns the longer of two timeouts.
func (t Timeout) Longer(other Timeout) Timeout {
	if other.After > t.After {
		return other
	}
	return t
}

// WriteLimits says how long a peer may leave output unread. A User may implement it. The loop asks only while output is
// blocked, but also after Conn.Finish.
type WriteLimits interface {
	// WriteTimeout returns the longest pause. The zero value stands for DefaultWriteTimeout.
	WriteTimeout() Timeout
	// Shortage returns nil unless the transfer holds something that is running out.
	Shortage() *Shortage
}

// LimitsOf returns the limits of a user, or the defaults.
func LimitsOf(u User) WriteLimits {
	if limits, ok := u.(WriteLimits); ok {
		return limits
	}
	return defaultLimits{}
}

type defaultLimits struct{}

func (defaultLimits) WriteTimeout() Timeout { return DefaultWriteTimeout }
func (defaultLimits) Shortage() *Shortage   { return nil }

// Progress judges the reader of a socket or stream. Check it periodically while output waits, and set it to its zero
// value when none does. A pause counts from the first check that sees it, so a timeout can be late but never early.
type Progress struct {
	started bool
	read    int64         // bytes that the peer had read at the last check
	movedAt time.Duration // the last check that saw progress
	paused  time.Duration // from movedAt to the last check

	// A window ends as soon as the client has read enough for one RateWindow.
	windowRead   int64
	windowStart  time.Duration
	windowPaused time.Duration // the sum of the long pauses that have ended in the window
}

func (p *Progress) start(now time.Duration, read int64) {
	*p = Progress{started: true, read: read, movedAt: now, windowRead: read, windowStart: now}
}

// Paused returns how long the peer had read nothing at the last check.
func (p *Progress) Paused() time.Duration { return p.paused }

// CheckClient returns the reason to end the transfer, or nil. read counts all bytes that the client has read.
//
// The minimum rate excuses pauses. Otherwise it would end every pause after 30 s, whatever the timeout. One pause can
// look like several, because the client's kernel may accept a few more bytes during it. So the pauses of a window are
// excused together, but only up to the timeout, or a client could stay for ever by reading a byte now and then. A pause
// that is too short to be ended in a shortage is not excused.
func (p *Progress) CheckClient(l *Loop, read int64, limits WriteLimits) error {
	switch {
	case !p.started, read-p.windowRead >= l.MinBytes(RateWindow):
		p.start(l.now, read)
	case read <= p.read:
		return p.checkPause(l, limits, ShedClientAfter)
	default:
		if p.paused >= ShedClientAfter {
			p.windowPaused += l.now - p.movedAt
		}
		p.read, p.movedAt, p.paused = read, l.now, 0
		if l.now-p.windowStart-min(p.windowPaused, timeoutOf(limits).After) >= RateWindow {
			return ErrSlow
		}
	}
	return nil
}

// CheckBackend is like CheckClient for a backend, which has no minimum rate.
func (p *Progress) CheckBackend(l *Loop, read int64, limits WriteLimits) error {
	if !p.started || read > p.read {
		p.start(l.now, read)
		return nil
	}
	return p.checkPause(l, limits, shedBackendAfter)
}

func (p *Progress) checkPause(l *Loop, limits WriteLimits, shedAfter time.Duration) error {
	p.paused = l.now - p.movedAt
	switch timeout := timeoutOf(limits); {
	case p.paused >= timeout.After:
		return fmt.Errorf("%w for %v (%s)", ErrStalled, timeout.After, timeout.Key)
	case p.paused < shedAfter:
		return nil
	case l.memoryPressure.kernel() == pressureHigh:
		return ErrMemoryPressure
	}
	if short := limits.Shortage(); short != nil {
		return short
	}
	return nil
}

func timeoutOf(limits WriteLimits) Timeout {
	if timeout := limits.WriteTimeout(); timeout.After != 0 {
		return timeout
	}
	return DefaultWriteTimeout
}

// GaveUp reports whether err means that the proxy has stopped waiting for a peer to read.
func GaveUp(err error) bool {
	_, isShortage := errors.AsType[*Shortage](err)
	return isShortage || errors.Is(err, ErrStalled) || errors.Is(err, ErrSlow)
}
