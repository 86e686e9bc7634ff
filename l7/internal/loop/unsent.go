package loop

import (
	"math"
	"math/bits"
	"time"

	"golang.org/x/sys/unix"
)

// maxUnsent is how many unsent bytes the kernel buffers per connection after LimitUnsent, unless the peer reads fast.
const maxUnsent = 128 << 10

// LimitUnsent limits the kernel's buffer to maxUnsent for all connections that listener
// accepts. Without it a peer that does not read costs the kernel megabytes.
func LimitUnsent(listener int) { limitUnsent(listener, maxUnsent) }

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
	rateUnit     = 4 * maxUnsent // bytes per period for each maxUnsent of the limit
	maxDoublings = 3
)

// roomUnit is the precision of outputRate.roomEnd.
const roomUnit = 64 << 10

// outputRate measures the output of a connection. It is small, because idle connections have it too. All marks wrap around.
type outputRate struct {
	period    uint8 // in which the measurement began
	written   uint8 // by then, in rateUnit
	doublings uint8 // of maxUnsent
	roomEnd   uint8 // of the room that the kernel has reported in this period, as a position in the output, in roomUnit
}

func (r *outputRate) limit() int { return maxUnsent << r.doublings }

// update reports whether the limit has changed. Only the first call in each period can change it.
func (r *outputRate) update(now time.Duration, written uint64) bool {
	period, units := uint8(now/ratePeriod), uint8(written/rateUnit)
	if period == r.period {
		return false
	}
	rate := (units - r.written) / (period - r.period)
	doublings := uint8(min(bits.Len8(rate/2), maxDoublings))
	changed := doublings != r.doublings
	*r = outputRate{period, units, doublings, uint8(written / roomUnit)}
	return changed
}

// noteRoom records that the kernel had room for n more bytes after it had accepted written.
func (r *outputRate) noteRoom(written uint64, n int) {
	r.roomEnd = uint8((written + uint64(min(n, maxUnsent<<maxDoublings))) / roomUnit)
}

// knownRoom returns what is left of that room, rounded down. It is not positive if nothing is left.
func (r *outputRate) knownRoom(written uint64) int {
	if units := r.roomEnd - uint8(written/roomUnit); units <= maxUnsent<<maxDoublings/roomUnit {
		return int(units)*roomUnit - int(written%roomUnit)
	}
	return 0
}

// Room returns how many more bytes the kernel is likely to accept. It asks the kernel only if less than a read is known to fit.
func (c *Conn) Room() int {
	if c.blocked || c.closed {
		return 0
	}
	if c.rate.update(c.loop.now, c.written) && c.origin == accepted && !c.sendsFile {
		limitUnsent(int(c.fd), c.rate.limit())
	}
	room := c.rate.knownRoom(c.written)
	if room < MaxIO {
		room = c.kernelRoom()
		c.rate.noteRoom(c.written, room)
	}
	return max(0, room-c.Buffered())
}

// SinceSent implements Transport. It returns the longest duration for a closed connection and for a unix socket.
func (c *Conn) SinceSent() time.Duration {
	if c.closed {
		return math.MaxInt64
	}
	info, err := unix.GetsockoptTCPInfo(int(c.fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return math.MaxInt64
	}
	return time.Duration(max(info.Last_data_sent, info.Last_ack_recv)) * time.Millisecond // not retransmissions to a dead peer
}

// kernelRoom returns the room within the send buffer and the limit. Connections to backends have no limit.
func (c *Conn) kernelRoom() int {
	room := math.MaxInt
	if c.origin == accepted {
		room = c.rate.limit() - rawUnsent(int(c.fd))
	}
	if room > maxUnsent {
		room = min(room, rawSendBufferRoom(int(c.fd)))
	}
	return max(0, room)
}
