package loop

import (
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Write sends p. Small pieces are copied and sent at the end of the turn.
func (c *Conn) Write(p []byte) {
	c.write(p, len(p) >= directWrite || c.Buffered()+len(p) > maxCollected)
}

// WriteMutable implements Transport.
func (c *Conn) WriteMutable(p []byte) { c.Write(p) }

// Reserve returns the buffered output with capacity for n more bytes. The caller appends to it, and must call Commit
// before any other method. Together, the two work like Write without the copy.
func (c *Conn) Reserve(n int) []byte {
	c.out = c.loop.Grow(c.out, n)
	return c.out
}

// Commit sends what was appended to the result of Reserve.
func (c *Conn) Commit(out []byte) {
	added := len(out) - len(c.out)
	if !c.beginWrite() {
		if len(c.out) == 0 {
			c.releaseOutput()
		}
		return
	}
	c.out = out
	full := false
	if added >= directWrite && !c.blocked && c.origin != connecting {
		_, full = c.writeNow(nil)
	}
	if c.out != nil {
		c.endWrite(full)
	}
}

// write sends or buffers p. It tries to send at once if the argument "direct" is true and the socket is writable.
func (c *Conn) write(p []byte, direct bool) {
	if len(p) == 0 || !c.beginWrite() {
		return
	}
	full := false
	if direct && !c.blocked && c.origin != connecting {
		var n int
		n, full = c.writeNow(p)
		p = p[n:]
		if len(p) == 0 || c.writeErrno != 0 {
			return
		}
	}
	c.out = c.loop.Append(c.out, p)
	c.endWrite(full)
}

// beginWrite reports whether the connection takes output.
func (c *Conn) beginWrite() bool {
	if c.closed || c.closePending || c.writeErrno != 0 {
		return false
	}
	if c.sendsFile {
		c.sendsFile = false
		limitUnsent(int(c.fd), c.rate.limit())
	}
	return true
}

// endWrite runs after output has been buffered. full is set if the kernel has just refused that output.
func (c *Conn) endWrite(full bool) {
	c.notifyWritable = c.notifyWritable || len(c.out)-int(c.sent) > writableMark
	if full {
		c.block()
		return
	}
	c.scheduleFlush()
}

// scheduleFlush makes the loop flush the connection at the end of the turn.
func (c *Conn) scheduleFlush() {
	if !c.dirty && !c.blocked && c.origin != connecting {
		c.dirty = true
		c.loop.dirty = append(c.loop.dirty, c)
	}
}

// writeNow sends the buffered output, followed by p. It returns how many bytes of p the kernel accepted, and whether
// the socket is now full.
func (c *Conn) writeNow(p []byte) (consumed int, blocked bool) {
	waiting := c.out[c.sent:]
	var n int
	var errno unix.Errno
	switch {
	case len(waiting) == 0:
		n, errno = rawWrite(int(c.fd), p)
	case len(p) == 0:
		n, errno = rawWrite(int(c.fd), waiting)
	default:
		n, errno = rawWrite2(int(c.fd), waiting, p)
	}
	switch {
	case errno == unix.EAGAIN:
		return 0, true
	case errno != 0:
		if c.seesReadError() {
			c.stopWriting(errno)
		}
		// The user learns of the error later, from the next read or from the flush at the end of the turn.
		return 0, false
	}
	blocked = n < min(len(waiting)+len(p), maxWrite)
	c.written += uint64(n)
	if n < len(waiting) {
		c.sent += uint32(n)
		return 0, blocked
	}
	c.releaseOutput()
	return n - len(waiting), blocked
}

// Push sends as much of the buffered output as the kernel accepts now, so that a Close in this
// turn does not drop it. It does not call the user.
func (c *Conn) Push() {
	if c.Buffered() > 0 && !c.closed && c.origin != connecting {
		c.writeNow(nil)
	}
}

// flush sends buffered output until the kernel accepts no more.
func (c *Conn) flush() {
	if c.closed || c.writeErrno != 0 {
		return
	}
	send := rawWrite
	if c.shutdownPending {
		send = rawWriteMore // hold back the last segment, so that it can carry the FIN too
	}
	for int(c.sent) < len(c.out) {
		n, errno := send(int(c.fd), c.out[c.sent:])
		if errno == unix.EAGAIN {
			c.block()
			return
		}
		if errno != 0 {
			c.failWrite(os.NewSyscallError("write", errno))
			return
		}
		c.sent += uint32(n)
		c.written += uint64(n)
	}
	c.flushed()
}

// SendFile sends n bytes of a file from this offset without copying them. The caller must not change that part of the
// file, because the kernel refers to its pages until the peer has acknowledged the bytes.
//
// It returns how many bytes the kernel accepted. If the kernel accepts no more for now, Blocked is true and the user
// gets Writable later. If SendFile returns 0 and Blocked is false, the caller must use Write, which also handles a
// failed connection.
func (c *Conn) SendFile(fd int, offset int64, n int) int {
	if c.closed || c.closePending || c.writeErrno != 0 || c.blocked || c.origin == connecting {
		return 0
	}
	if c.Buffered() > 0 {
		if _, full := c.writeNow(nil); full {
			c.block()
		}
		if c.Buffered() > 0 || c.writeErrno != 0 {
			return 0
		}
	}
	if !c.sendsFile {
		c.sendsFile = true
		limitUnsent(int(c.fd), c.loop.maxUnsentFile())
	}
	n = min(n, MaxIO)
	accepted, errno := rawSendFile(int(c.fd), fd, offset, n)
	c.written += uint64(accepted)
	if errno == unix.EAGAIN || errno == 0 && 0 < accepted && accepted < n {
		c.block()
	}
	return accepted
}

// block marks the output as blocked, and asks epoll to report when the socket is writable again.
func (c *Conn) block() {
	c.notifyWritable = true
	c.shrink()
	if !c.blocked {
		c.blocked = true
		c.setInterest(c.interest | unix.EPOLLOUT)
	}
	if c.stall == nil {
		c.stall = c.loop.newStall()
		c.stall.ackedMark, c.stall.markedAt = c.acked(), c.loop.now
		c.stall.progress.start(c.loop.now, int64(c.stall.ackedMark))
		c.loop.memoryPressure.add(c)
		c.loop.Set(&c.stall.Timer, stallCheck, c)
	}
}

// shrink moves a small remainder of output to a smaller buffer, because it may have to wait a long time.
func (c *Conn) shrink() {
	if rest := c.out[c.sent:]; cap(c.out) > sizes[0] && len(rest) <= cap(c.out)/4 {
		smaller := append(c.loop.Buffer(len(rest)), rest...)
		c.loop.Recycle(c.out)
		c.out, c.sent = smaller, 0
	}
}

// A blocked write is checked every stallCheck, and less often once its peer has paused for longStallCheck.
const (
	stallCheck     = time.Second
	longStallCheck = 5 * time.Second
)

// stall measures the progress of a blocked write.
type stall struct {
	Timer
	progress Progress

	listIndex int           // in memoryPressure.blocked
	ackedMark uint64        // the result of Conn.acked when the peer was last seen to read fast enough
	markedAt  time.Duration // when ackedMark was taken
}

// acked returns how many bytes the peer's kernel has acknowledged.
func (c *Conn) acked() uint64 { return c.written + uint64(c.Buffered()) - uint64(c.Unacked()) }

// Expired implements Expirer. It fails a blocked write if the peer has acknowledged too few bytes; see Progress.
// The bytes that the kernel accepts would be a poor measure of progress. The kernel may accept megabytes although the
// peer reads nothing. It may also accept nothing until the peer has read a third of the buffer.
func (c *Conn) Expired(*Timer) {
	p := &c.stall.progress
	check := p.CheckBackend
	if c.origin == accepted {
		check = p.CheckClient
	}
	switch err := check(c.loop, int64(c.acked()), LimitsOf(c.user)); {
	case err != nil:
		c.failWrite(err)
	case p.Paused() < longStallCheck:
		c.loop.Set(&c.stall.Timer, stallCheck, c)
	default:
		if c.WindowClosed() {
			c.LimitUnacked(0) // an earlier request may have left a limit, which would also end this pause
		}
		c.loop.Set(&c.stall.Timer, longStallCheck, c)
	}
}

// Stalled implements Transport.
func (c *Conn) Stalled() time.Duration {
	if c.stall == nil {
		return 0
	}
	return c.stall.progress.Paused()
}

// releaseStall stops measuring the progress of a blocked write.
func (c *Conn) releaseStall() {
	if c.stall != nil {
		c.loop.memoryPressure.remove(c)
		c.loop.Stop(&c.stall.Timer)
		c.loop.freeStalls = append(c.loop.freeStalls, c.stall)
		c.stall = nil
	}
}

// newStall returns an unused stall.
func (l *Loop) newStall() *stall {
	if n := len(l.freeStalls); n > 0 {
		t := l.freeStalls[n-1]
		l.freeStalls = l.freeStalls[:n-1]
		return t
	}
	return new(stall)
}

// flushed runs once all buffered output has been written.
func (c *Conn) flushed() {
	c.releaseOutput()
	if c.blocked {
		c.blocked = false
		c.releaseStall()
		c.setInterest(c.interest &^ unix.EPOLLOUT)
	}
	// Shut down even if Close follows. The kernel may be holding back the last segment, and Close alone would discard
	// that segment if there is unread input.
	if c.shutdownPending {
		rawShutdown(int(c.fd))
	}
	if c.closePending {
		c.Close()
		return
	}
	c.shutdownPending = false
	if c.notifyWritable {
		c.notifyWritable = false
		c.user.Writable()
	}
}

// failWrite ends the output after an error. Reading continues until it fails too, because the peer may have sent data
// earlier. If reading has already ended or is paused, the connection fails at once.
func (c *Conn) failWrite(err error) {
	timedOut := GaveUp(err)
	if timedOut {
		c.ResetOnClose() // otherwise the kernel keeps the unread data for minutes
	}
	if timedOut || !c.seesReadError() {
		c.fail(err)
		return
	}
	c.stopWriting(err)
}

// seesReadError reports whether the loop is still reading from the connection. If so, a failed write need not be
// reported at once, because a later read will fail too.
func (c *Conn) seesReadError() bool { return !c.closePending && !c.finReceived && !c.paused }

func (c *Conn) stopWriting(err error) {
	c.dropOutput()
	c.writeErrno = uint8(unix.ECONNRESET)
	if errors.Is(err, unix.EPIPE) {
		c.writeErrno = uint8(unix.EPIPE)
	}
}

// dropOutput discards the buffered output.
func (c *Conn) dropOutput() {
	c.releaseOutput()
	c.releaseStall()
	if c.blocked {
		c.blocked = false
		c.setInterest(c.interest &^ unix.EPOLLOUT)
	}
	c.shutdownPending, c.notifyWritable = c.shutdownPending && c.closePending, false
}

func (c *Conn) releaseOutput() {
	if c.out != nil {
		c.loop.Recycle(c.out[:0])
		c.out, c.sent = nil, 0
	}
}

// Buffered returns how many written bytes the kernel has not accepted yet.
func (c *Conn) Buffered() int { return len(c.out) - int(c.sent) }

// Blocked reports whether the kernel accepts no more output for now. If so, User.Writable will be called later.
func (c *Conn) Blocked() bool { return c.blocked }

// Unacked returns how many written bytes, FIN included, the peer's kernel has not
// acknowledged. A RST may discard them.
func (c *Conn) Unacked() int {
	if c.closed {
		return 0
	}
	n, err := unix.IoctlGetInt(int(c.fd), unix.TIOCOUTQ)
	if err != nil { // the connection no longer exists
		return 0
	}
	return n + c.Buffered()
}

// HasInput reports whether the kernel holds bytes or a FIN that were not read yet.
func (c *Conn) HasInput() bool {
	if c.closed || c.finReceived || c.deregistered {
		return false
	}
	var b [1]byte
	_, _, err := unix.Recvfrom(int(c.fd), b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return err == nil
}

// Written returns how many bytes the kernel has accepted since the connection began.
func (c *Conn) Written() uint64 { return c.written }

// ReadByPeer returns the most bytes that the peer can have read before a TCP connection ended. Pass it the error from
// User.Ended. If the peer sent a FIN, that FIN acknowledged all that the peer had received, so ReadByPeer returns the
// number of acknowledged bytes. A RST gives no such information, so in that case it returns the number of bytes
// written.
func (c *Conn) ReadByPeer(err error) uint64 {
	if err == io.EOF || errors.Is(err, unix.EPIPE) {
		return c.acked()
	}
	return c.written
}

// CloseWrite sends FIN after all output.
func (c *Conn) CloseWrite() {
	if c.closed || c.closePending {
		return
	}
	c.shutdownPending = true
	c.scheduleFlush()
}

// Finish closes the connection after all output is written. The user gets no more events.
func (c *Conn) Finish() {
	if c.closed || c.closePending {
		return
	}
	c.closePending, c.shutdownPending = true, false
	if c.Buffered() == 0 {
		c.Close()
		return
	}
	c.shutdownPending = true
	c.loop.flushing.Add(1)
	c.scheduleFlush()
}

// probeAfter is both the idle time before the first TCP keep-alive probe and the interval between probes, in seconds.
const probeAfter = 15

// Probe enables TCP keep-alive, so that User.Ended is called if a silent peer has gone. This also detects a peer that
// has closed its socket while our side stays open. A Linux peer discards the closed socket after
// net.ipv4.tcp_fin_timeout (60 s by default), and then answers the next probe with a RST.
func (c *Conn) Probe() {
	for option, value := range map[int]int{unix.TCP_KEEPIDLE: probeAfter, unix.TCP_KEEPINTVL: probeAfter, unix.TCP_KEEPCNT: 3} {
		// This fails on a Unix socket, which is harmless: there the kernel reports a vanished peer at once.
		_ = unix.SetsockoptInt(int(c.fd), unix.IPPROTO_TCP, option, value)
	}
	_ = unix.SetsockoptInt(int(c.fd), unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1)
}
