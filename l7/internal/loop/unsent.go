package loop

import (
	"math"
	"math/bits"
	"time"

	"golang.org/x/sys/unix"
)

// MaxUnsent is how many unsent bytes the kernel buffers per connection after LimitUnsent, unless the peer reads fast.
const MaxUnsent = 128 << 10

// LimitUnsent limits the kernel's buffer to MaxUnsent for all connections that listener
// accepts. Without it a peer that does not read costs the kernel megabytes.
func LimitUnsent(listener int) { limitUnsent(listener, MaxUnsent) }

// maxUnsentFile returns the limit while SendFile sends. It is higher, because the kernel buffers no
// copies then, and each wake-up of the loop costs CPU time. The bytes still count as TCP memory, so
// only a few blocked connections get the whole send buffer (4 MiB by default).
func (l *Loop) maxUnsentFile() int {
	if len(l.memoryPressure.blocked) < minBlocked {
		return 8 << 20
	}
	return 1 << 20
}

func limitUnsent(fd, n int) {
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, n) // a unix socket does not support it
}

// The limit of a fast connection is what its peer reads in 5 to 10 ms, up to 1 MiB. The kernel then needs fewer and larger
// writes, and the queue adds little delay. A peer has to read at least twice the memory that it can then leave occupied.
const (
	ratePeriod   = 40 * time.Millisecond
	rateUnit     = 4 * MaxUnsent // bytes per period for each MaxUnsent of the limit
	maxDoublings = 3
)

// outputRate measures the output of a connection. It is small, because idle connections have it too. Both marks wrap around.
type outputRate struct {
	period    uint16 // in which the measurement began
	written   uint8  // by then, in rateUnit
	doublings uint8  // of MaxUnsent
}

func (r *outputRate) limit() int { return MaxUnsent << r.doublings }

// update reports whether the limit has changed. Only the first call in each period can change it.
func (r *outputRate) update(now time.Duration, written uint64) bool {
	period, units := uint16(now/ratePeriod), uint8(written/rateUnit)
	if period == r.period {
		return false
	}
	rate := uint16(units-r.written) / (period - r.period)
	doublings := uint8(min(bits.Len16(rate/2), maxDoublings))
	changed := doublings != r.doublings
	*r = outputRate{period, units, doublings}
	return changed
}

// adaptUnsent lets the limit follow the rate. Connections to backends have no limit.
func (c *Conn) adaptUnsent() {
	if c.origin == accepted && !c.sendsFile && c.rate.update(c.loop.now, c.written) {
		limitUnsent(int(c.fd), c.rate.limit())
	}
}

// Room returns how many more bytes the kernel is likely to accept.
func (c *Conn) Room() int {
	if c.blocked || c.closed {
		return 0
	}
	room := math.MaxInt
	if c.origin == accepted {
		c.adaptUnsent()
		room = c.rate.limit() - rawUnsent(int(c.fd))
	}
	if room > MaxUnsent {
		room = min(room, rawSendBufferRoom(int(c.fd)))
	}
	return max(0, room-c.Buffered())
}
