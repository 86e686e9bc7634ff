package loop

import (
	"math"
	"math/bits"
	"time"

	"golang.org/x/sys/unix"
)

// maxUnsent is the normal limit on the unsent bytes that the kernel buffers for a connection. Without it, a peer
// that does not read costs the kernel megabytes. Peers that read fast get a higher limit, because with this one their
// downloads would cost up to 1.4 times the CPU time.
const maxUnsent = 128 << 10

// maxUnsentFile returns the limit on unsent bytes during SendFile. The kernel refers to the file's pages instead of
// copying them, so the limit can be higher than maxUnsent, which saves wake-ups. Normally a file may fill the whole
// send buffer (4 MiB by default). But the pages still count as TCP memory, so the limit drops when many connections are
// blocked.
func (l *Loop) maxUnsentFile() int {
	if len(l.memoryPressure.blocked) < minBlocked {
		return 8 << 20
	}
	return 1 << 20
}

func limitUnsent(fd, n int) {
	// The error is ignored, because Unix sockets do not support this option.
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, n)
}

// If a peer reads fast, its connection gets a higher limit on unsent bytes, so that the loop needs fewer writes. The
// limit is as much as the peer reads in 5 to 10 ms, and at most 1 MiB, so the queue adds little delay. This is hard to
// abuse: to tie up 1 MiB, for example, a peer must first read at least 2 MiB.
const (
	ratePeriod   = 40 * time.Millisecond
	rateUnit     = 4 * maxUnsent // a peer that reads n*rateUnit bytes per period gets a limit of up to n*maxUnsent
	maxDoublings = 3
)

// roomUnit is the precision of outputRate.roomEnd.
const roomUnit = 64 << 10

// outputRate measures how fast a connection's output is read. It is kept small, because idle connections carry it too.
// All its counters wrap around.
type outputRate struct {
	period  uint8 // the period in which the measurement began
	written uint8 // bytes written by then, in units of rateUnit
	// doublings gives the limit on unsent bytes, which is maxUnsent * 2^doublings. Only Pace sets a negative value.
	doublings int8
	// roomEnd is the value of Conn.written at which the socket is expected to be full, in units of roomUnit. It is
	// based on the free space that the kernel last reported, and is reset in each period.
	roomEnd uint8
}

func (r *outputRate) limit() int { return MinUnsent << (maxHalvings + r.doublings) }

// update recalculates the limit on unsent bytes from the measured rate, at most once per ratePeriod. It reports whether
// the limit has changed.
func (r *outputRate) update(now time.Duration, written uint64) bool {
	period, units := uint8(now/ratePeriod), uint8(written/rateUnit)
	if period == r.period {
		return false
	}
	rate := (units - r.written) / (period - r.period)
	doublings := int8(min(bits.Len8(rate/2), maxDoublings))
	if doublings == 0 {
		doublings = min(0, r.doublings)
	}
	changed := doublings != r.doublings
	*r = outputRate{period, units, doublings, uint8(written / roomUnit)}
	return changed
}

// noteRoom records that the kernel has room for n more bytes. written is the total that the kernel has accepted so far.
func (r *outputRate) noteRoom(written uint64, n int) {
	r.roomEnd = uint8((written + uint64(min(n, maxUnsent<<maxDoublings))) / roomUnit)
}

// knownRoom returns what is left of the room that noteRoom recorded, rounded down. It is zero or negative if nothing is
// left.
func (r *outputRate) knownRoom(written uint64) int {
	if units := r.roomEnd - uint8(written/roomUnit); units <= maxUnsent<<maxDoublings/roomUnit {
		return int(units)*roomUnit - int(written%roomUnit)
	}
	return 0
}

// Room returns how many more bytes the kernel is likely to accept. It reuses the kernel's last answer as long as that
// leaves room for at least MaxIO bytes. Otherwise it asks the kernel again.
func (c *Conn) Room() int {
	if c.blocked || c.closed {
		return 0
	}
	c.measureRate()
	room := c.rate.knownRoom(c.written)
	if room < MaxIO {
		room = c.kernelRoom()
		c.rate.noteRoom(c.written, room)
	}
	return max(0, room-c.Buffered())
}

func (c *Conn) measureRate() {
	if c.rate.update(c.loop.now, c.written) && c.origin == accepted && !c.sendsFile {
		limitUnsent(int(c.fd), c.rate.limit())
	}
}

// MinUnsent is the lowest limit that Pace sets, in bytes. It equals one TLS record.
const MinUnsent = maxUnsent >> maxHalvings

const maxHalvings = 3

// Pace implements Transport. It lowers the limit on unsent bytes for a slow connection. It uses the kernel's rate
// estimate, because counting written bytes would show the rate too late.
func (c *Conn) Pace() int {
	if c.blocked || c.closed || c.writeErrno != 0 {
		return 0
	}
	c.measureRate()
	var info unix.TCPInfo
	if c.rate.doublings > 0 || !rawTCPInfo(int(c.fd), &info) {
		return c.rate.limit()
	}
	if doublings := pacedDoublings(&info); doublings != c.rate.doublings {
		c.rate.doublings = doublings
		limitUnsent(int(c.fd), c.rate.limit())
	}
	// The kernel would overshoot a low limit, because it always fills up its last buffer, which holds up to 64 KiB. So
	// enforce the limit here. Block at half the limit, to match the kernel: it reports the socket as writable when the
	// unsent bytes fall below half.
	if c.rate.doublings < 0 && int(info.Notsent_bytes)+c.Buffered() >= c.rate.limit()/2 {
		c.block()
		return 0
	}
	return c.rate.limit()
}

// pacedDoublings returns the value of outputRate.doublings for a slow connection. It limits the unsent bytes to about
// what the kernel sends in 4 to 8 ms. If the peer's receive window is smaller than that, the limit is based on the
// window instead.
func pacedDoublings(info *unix.TCPInfo) int8 {
	soon := min(info.Pacing_rate/125, uint64(info.Snd_wnd), maxUnsent)
	return int8(bits.Len64(soon/(2*MinUnsent))) - maxHalvings
}

// AwaitWritable implements Transport.
func (c *Conn) AwaitWritable() {
	if !c.closed && c.writeErrno == 0 {
		c.block()
	}
}

// SinceSent implements Transport. For a closed connection or a Unix socket, it returns math.MaxInt64.
func (c *Conn) SinceSent() time.Duration {
	if c.closed {
		return math.MaxInt64
	}
	info, err := unix.GetsockoptTCPInfo(int(c.fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return math.MaxInt64
	}
	// Use the time since the last ACK if that is longer, so that retransmissions to a dead peer do not count as
	// sending.
	return time.Duration(max(info.Last_data_sent, info.Last_ack_recv)) * time.Millisecond
}

// kernelRoom returns how many more bytes fit without exceeding either the send buffer or the limit on unsent bytes. For
// backend connections, only the send buffer counts.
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

// RTT implements Transport.
func (c *Conn) RTT() time.Duration {
	var info unix.TCPInfo
	if c.closed || !rawTCPInfo(int(c.fd), &info) {
		return 0
	}
	// Min_rtt is 2^32-1 until the kernel has measured a round trip, so cap it with Rtt.
	return time.Duration(min(info.Min_rtt, info.Rtt)) * time.Microsecond
}
