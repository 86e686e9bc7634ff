package loop

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
)

// ErrMemoryPressure ends a connection whose peer reads nothing while the kernel is short of
// memory for TCP.
var ErrMemoryPressure = &Shortage{lb.MemoryLimit, "net.ipv4.tcp_mem"}

// All sockets of a host share the kernel's memory for TCP. When that memory is used up, the kernel drops segments of
// any connection. With a single packet, a peer can request a large response and then read nothing. The unread response
// occupies up to 3 MiB, most of it in the backend's socket if the backend runs on the same host.
//
// So if a loop has many stalled connections and kernel memory is short, it closes some of
// them before their timeout. Meanwhile it also begins new connections to backends slowly,
// because they would add to the problem. A fixed limit on stalled connections would be too low for slow networks, or
// too high for small hosts.
const (
	minBlocked         = 32 // fewer stalled connections than this are harmless
	pressureInterval   = 100 * time.Millisecond
	stalledAfter       = 100 * time.Millisecond // a peer counts as stalled after this long without progress
	closeAfterModerate = time.Second            // time without progress before a connection is closed
	closeAfterHigh     = 250 * time.Millisecond // the same, while the kernel is about to drop segments
	// Each check may close up to a quarter of the blocked connections, or half under high pressure. If that comes to
	// fewer than minClosed, it may close up to minClosed.
	minClosed          = 16
	kernelReadInterval = time.Millisecond // the minimum time between two reads of the kernel's memory use
	recentPeriod       = 5 * time.Second  // how long pressureRecent lasts after a shortage
)

// dialIntervals gives the minimum time between two new backend connections at each pressure level.
var dialIntervals = [...]time.Duration{
	pressureRecent: 2 * time.Millisecond, pressureModerate: 10 * time.Millisecond, pressureHigh: 100 * time.Millisecond,
}

// pressureLevel says how severe the shortage of kernel TCP memory is.
type pressureLevel uint8

const (
	pressureNone     pressureLevel = iota
	pressureRecent                 // a shortage has just ended, but open connections will need more memory
	pressureModerate               // use has reached half of tcpMemoryLimit
	pressureHigh                   // use has reached tcpMemoryLimit
)

// memoryPressure is one loop's state for relieving a shortage of kernel TCP memory.
type memoryPressure struct {
	loop         *Loop
	timer        Timer
	blocked      []*Conn // accepted connections with blocked output
	stalled      int     // how many of them were stalled at the last check
	readKernel   func() pressureLevel
	kernelLevel  pressureLevel // the result of readKernel at readAt
	readAt       time.Duration
	lastPressure time.Duration // when the level was last pressureModerate or higher
	lastDial     time.Duration // when a backend was last dialled while memory was short
	closed       atomic.Uint64 // counts the connections closed, for the metrics
}

// add registers a connection whose output is blocked.
func (s *memoryPressure) add(c *Conn) {
	if c.origin != accepted {
		return
	}
	c.stall.listIndex = len(s.blocked)
	s.blocked = append(s.blocked, c)
	if len(s.blocked) == minBlocked {
		s.loop.Set(&s.timer, pressureInterval, s)
	}
}

// remove takes c off the list of blocked connections.
func (s *memoryPressure) remove(c *Conn) {
	if c.origin != accepted {
		return
	}
	last := len(s.blocked) - 1
	lastConn := s.blocked[last]
	s.blocked[c.stall.listIndex] = lastConn
	lastConn.stall.listIndex = c.stall.listIndex
	s.blocked[last] = nil
	s.blocked = s.blocked[:last]
}

// level returns the pressure that this loop has to react to. Moderate pressure counts only if many of the loop's
// connections are stalled.
func (s *memoryPressure) level() pressureLevel {
	if len(s.blocked) < minBlocked {
		return pressureNone
	}
	now := s.loop.now
	switch level := s.kernel(); {
	case level == pressureHigh, level == pressureModerate && s.stalled >= minBlocked:
		s.lastPressure = now
		return level
	case s.lastPressure > 0 && now-s.lastPressure < recentPeriod:
		return pressureRecent
	}
	return pressureNone
}

// kernel returns a recent result of readKernel.
func (s *memoryPressure) kernel() pressureLevel {
	if now := s.loop.now; now-s.readAt >= kernelReadInterval {
		s.readAt, s.kernelLevel = now, s.readKernel()
	}
	return s.kernelLevel
}

// mayDial reports whether a connection to a backend may begin now.
func (s *memoryPressure) mayDial() bool {
	level := s.level()
	if level == pressureNone {
		return true
	}
	if s.loop.now-s.lastDial < dialIntervals[level] {
		return false
	}
	s.lastDial = s.loop.now
	return true
}

// Expired implements Expirer: it checks the blocked connections.
func (s *memoryPressure) Expired(*Timer) {
	if len(s.blocked) < minBlocked {
		s.stalled = 0
		return // stop checking; s.add restarts the timer when needed
	}
	s.loop.Set(&s.timer, pressureInterval, s)
	switch s.readKernel() {
	case pressureModerate:
		s.closeStalled(closeAfterModerate, len(s.blocked)/4)
	case pressureHigh:
		s.closeStalled(closeAfterHigh, len(s.blocked)/2)
	}
}

// closeStalled closes connections that have made no progress for longer than the given duration. It starts with the one
// that has stalled longest, and closes at most max(maxClosed, minClosed).
func (s *memoryPressure) closeStalled(after time.Duration, maxClosed int) {
	now := s.loop.now
	s.stalled = 0
	var stalled []*Conn
	for _, c := range s.blocked {
		acked, age := c.acked(), now-c.stall.markedAt
		switch {
		case int64(acked-c.stall.ackedMark) >= s.loop.MinBytes(age):
			c.stall.ackedMark, c.stall.markedAt = acked, now
			continue
		case age >= after:
			stalled = append(stalled, c)
		}
		if age >= stalledAfter {
			s.stalled++
		}
	}
	slices.SortFunc(stalled, func(a, b *Conn) int { return cmp.Compare(a.stall.markedAt, b.stall.markedAt) })
	for _, c := range stalled[:min(len(stalled), max(minClosed, maxClosed))] {
		if c.stall != nil { // closing an earlier connection may have closed this one too
			s.closed.Add(1)
			c.failWrite(ErrMemoryPressure)
		}
	}
}
