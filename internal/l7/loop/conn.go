package loop

import (
	"io"
	"os"

	"golang.org/x/sys/unix"
)

const (
	// Writes of at least directWrite bytes go straight to the kernel. Smaller writes are collected in a buffer, which
	// is sent at the end of the turn or when it exceeds maxCollected. The threshold is just above 16 KiB, the usual
	// size of an HTTP/2 frame. One read can yield many such frames, and they should be forwarded with one write.
	directWrite  = 16<<10 + 1
	maxCollected = 64 << 10
	// If the buffered output grows beyond writableMark bytes, the loop calls User.Writable once it has all been
	// written.
	writableMark = 32 << 10
	// firstRead is the size of a connection's first read. The size doubles after each full read. Reads start small
	// because the receiver of the bytes may be slow, and then everything that was read has to be buffered.
	firstRead = 16 << 10
)

// User receives the input and the events of a connection.
type User interface {
	// Received delivers input. p is valid until the call returns.
	Received(p []byte)
	// Ended reports the end of the input: io.EOF after the peer's FIN. Any other error also
	// ends the output, and may follow an io.EOF. The user still has to call Close.
	Ended(err error)
	// Writable reports that all output has been written. It is called only if the output was blocked, or if more than
	// 32 KiB were buffered.
	Writable()
}

// watcher is a User that can be notified of an event on its socket without the loop reading any input; see Conn.Watch.
type watcher interface{ Watched() }

// Conn is a connected, non-blocking stream socket. Embed it, and call Init or Dial to add
// it to a loop. The user has to process or copy all input, and can limit it with Pause.
type Conn struct {
	loop       *Loop
	user       User
	out        []byte // pending output, in a buffer from the loop's pool, or nil
	written    uint64 // total bytes that the kernel has accepted
	stall      *stall // nil unless output is blocked
	sent       uint32 // how many bytes of out have been written
	fd         int32
	index      uint32
	generation uint32
	readSize   uint32 // the size limit for the next read
	interest   uint16 // the epoll events that are registered
	rate       outputRate

	dirty          bool // listed in loop.dirty
	paused         bool
	blocked        bool // the kernel accepts no more output for now
	sendsFile      bool // SendFile has set the socket's limit on unsent bytes to maxUnsentFile
	notifyWritable bool // call Writable when all output is written
	finReceived    bool
	// shutdownPending means that a FIN must be sent once all output is written. Loop.flushing counts the connections
	// that have both shutdownPending and closePending set.
	shutdownPending bool
	closePending    bool // close after all output; the user is not called any more
	closed          bool
	deregistered    bool // epoll no longer watches the descriptor
	watched         bool
	origin          origin
	splices         uint8 // how many more reads will try splice(2) first
	// writeErrno is the errno of a failed write, or 0. EPIPE means that the write came after the peer's FIN.
	writeErrno uint8
}

// origin is how a connection was created.
type origin uint8

const (
	accepted   origin = iota
	connecting        // Dial is in progress
	dialed
)

const readEvents = unix.EPOLLIN | unix.EPOLLRDHUP

// Init adds the connected socket fd to the loop and starts reading from it. fd must be
// non-blocking. After an error fd is closed.
func (c *Conn) Init(l *Loop, fd int, u User) error {
	return c.init(l, fd, u, readEvents)
}

func (c *Conn) init(l *Loop, fd int, u User, want uint16) error {
	*c = Conn{loop: l, user: u, fd: int32(fd), interest: want, readSize: firstRead}
	index, generation, err := l.register(fd, uint32(want), c)
	if err != nil {
		unix.Close(fd)
		c.closed = true
		return err
	}
	c.index, c.generation = index, generation
	return nil
}

// FD returns the descriptor, for socket options.
func (c *Conn) FD() int { return int(c.fd) }

// SetUser replaces the user.
func (c *Conn) SetUser(u User) { c.user = u }

// ready implements target.
func (c *Conn) ready(events uint32) {
	switch {
	case c.origin == connecting:
		c.finishDial()
		return
	case c.watched:
		c.user.(watcher).Watched()
		return
	}
	if events&unix.EPOLLOUT != 0 && c.blocked {
		c.flush()
	}
	if events&^unix.EPOLLOUT != 0 && !c.closed {
		c.readable(events)
	}
}

// readable reads once, and a second time if the peer's FIN has arrived.
func (c *Conn) readable(events uint32) {
	const dead = unix.EPOLLHUP | unix.EPOLLERR
	if c.paused || c.finReceived || c.closePending {
		if events&dead != 0 {
			c.hangUp()
			return
		}
		c.setInterest(c.interest &^ readEvents)
		return
	}
	if c.read() && events&(unix.EPOLLRDHUP|dead) != 0 {
		c.read()
	}
}

// hangUp handles a connection that no longer works in either direction. There may still be unread input. For example, a
// backend may have sent a response before it reset the connection. Input can also remain after both sides have sent
// FIN, or after a Unix socket was closed.
//
// A paused user gets that input after Resume. Until then the socket is removed from epoll, because epoll would report
// the hang-up in every turn.
func (c *Conn) hangUp() {
	err := c.socketError()
	switch unread := c.paused && !c.finReceived && !c.closePending; {
	case unread && err == io.ErrUnexpectedEOF && c.writeErrno == 0 && !c.blocked:
		c.deregister()
	case unread && c.origin == dialed:
		c.stopWriting(err)
		c.deregister()
	default:
		c.fail(err)
	}
}

// read reads from the socket once. It returns true if the caller may read again to look for a FIN: this read got all
// the data that was waiting, and the user still wants input.
func (c *Conn) read() bool {
	span := int(c.readSize)
	if c.splices > 0 {
		switch n, err := c.splice(span); {
		case err != nil:
			c.fail(err)
			return false
		case n > 0:
			return n < span && c.isReading()
		}
	}
	n, errno := rawRead(int(c.fd), c.loop.input[:span])
	switch {
	case errno == unix.EAGAIN:
		return false
	case errno != 0:
		c.fail(os.NewSyscallError("read", errno))
		return false
	case n == 0 && c.writeErrno != 0:
		// This is a reset, not a FIN. The read returned 0 only because an earlier write consumed the socket's error.
		c.fail(os.NewSyscallError("read", unix.Errno(c.writeErrno)))
		return false
	case n == 0:
		c.finReceived = true
		c.user.Ended(io.EOF)
		return false
	}
	c.noteRead(n, span)
	c.user.Received(c.loop.input[:n])
	return n < span && c.isReading()
}

// noteRead decides how large the next read is, and whether it tries splice(2). The last read asked for span bytes and
// got n.
func (c *Conn) noteRead(n, span int) {
	if n >= spliceFrom {
		c.splices = splicesAhead
	} else if c.splices > 0 {
		c.splices--
	}
	if n == span {
		c.readSize = uint32(min(2*span, MaxIO))
	}
}

func (c *Conn) isReading() bool { return !c.paused && !c.closed && !c.closePending && !c.watched }

// socketError returns why the connection no longer works.
func (c *Conn) socketError() error {
	code, err := unix.GetsockoptInt(int(c.fd), unix.SOL_SOCKET, unix.SO_ERROR)
	if err == nil && code != 0 {
		err = os.NewSyscallError("socket", unix.Errno(code))
	}
	if err == nil {
		err = io.ErrUnexpectedEOF // both directions are shut down
	}
	return err
}

// fail ends both directions. A connection that was only flushing its output is closed.
func (c *Conn) fail(err error) {
	c.dropOutput()
	if c.closePending {
		c.Close()
		return
	}
	c.writeErrno, c.finReceived = uint8(unix.ECONNRESET), true
	c.deregister()
	c.user.Ended(err)
}

// deregister removes a dead descriptor from epoll. Otherwise epoll would report it again in every turn.
func (c *Conn) deregister() {
	if !c.deregistered {
		c.deregistered = true
		_ = c.loop.control(unix.EPOLL_CTL_DEL, int(c.fd), 0, 0, 0)
	}
}

// setInterest changes the events that epoll reports.
func (c *Conn) setInterest(want uint16) {
	if want == c.interest || c.closed || c.deregistered {
		return
	}
	c.interest = want
	// It cannot fail: the descriptor is registered, and no memory is needed.
	_ = c.loop.control(unix.EPOLL_CTL_MOD, int(c.fd), uint32(want), c.index, c.generation)
}

// Pause stops the calls to User.Received. It needs no system call unless input arrives during the pause. It also resets
// the read size to its minimum, because a user pauses when it cannot pass the input on fast enough.
func (c *Conn) Pause() {
	c.paused = true
	c.SetReadSize(0)
}

// SetReadSize limits the next read to n bytes, or to 16 KiB if n is less. n should be what the input's destination can
// take.
func (c *Conn) SetReadSize(n int) { c.readSize = uint32(min(max(n, firstRead), MaxIO)) }

// Resume ends a Pause.
func (c *Conn) Resume() {
	c.paused = false
	switch {
	case c.finReceived:
	case c.deregistered && !c.closed: // hangUp removed it from epoll
		c.deregistered = false
		c.interest |= readEvents
		_ = c.loop.control(unix.EPOLL_CTL_ADD, int(c.fd), uint32(c.interest), c.index, c.generation)
	default:
		c.setInterest(c.interest | readEvents)
	}
}

// Watch makes the loop call the user's Watched method instead of reading. Use it for an idle connection that another
// thread may take with Steal. The loop must not read from a stolen connection, and only the user knows whether it was
// stolen.
func (c *Conn) Watch(on bool) { c.watched = on }

// Close closes the connection now and drops unsent output.
func (c *Conn) Close() {
	if c.closed {
		return
	}
	c.dropOutput()
	c.closed = true
	if c.closePending && c.shutdownPending {
		c.loop.flushing.Add(-1)
	}
	if c.fd < 0 { // the dial is still queued, so there is no socket yet
		c.loop.cancelQueuedDial()
		return
	}
	if c.origin == connecting {
		delete(c.loop.secondDials, c)
	}
	c.loop.release(c.index)
	rawClose(int(c.fd))
}

// ResetOnClose makes Close send RST instead of FIN.
func (c *Conn) ResetOnClose() {
	_ = unix.SetsockoptLinger(int(c.fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
}

func (c *Conn) abandon() { unix.Close(int(c.fd)) }

// Release removes the connection from its loop and returns the descriptor.
func (c *Conn) Release() int {
	_ = c.loop.control(unix.EPOLL_CTL_DEL, int(c.fd), 0, 0, 0)
	c.Forget()
	return int(c.fd)
}

// Movable reports whether another process could take over the connection.
func (c *Conn) Movable() bool {
	return !c.closed && c.writeErrno == 0 && !c.closePending && !c.deregistered && c.origin != connecting && !c.watched
}

// HandOver is like Release, for passing the connection to another process. It also returns the unsent output. If the
// peer's FIN was already read, the other process will read it again.
func (c *Conn) HandOver() (fd int, unsent []byte) {
	unsent = append([]byte(nil), c.out[c.sent:]...)
	c.dropOutput()
	// Restore the default limit on unsent bytes, because the other process assumes it.
	if c.origin == accepted && c.rate.doublings != 0 {
		limitUnsent(int(c.fd), maxUnsent)
	}
	return c.Release(), unsent
}

// Adopt is like Init, for a connection that another process has handed over. The last three arguments come from that
// process: whether it dialled the connection, the result of Conn.Written, and the unsent output from Conn.HandOver. If
// the loop cannot watch the socket, Adopt closes the connection, and User.Ended is called in a later turn.
func (c *Conn) Adopt(l *Loop, fd int, u User, wasDialed bool, written uint64, unsent []byte) {
	if err := c.Init(l, fd, u); err != nil {
		l.Post(func() { c.user.Ended(err) })
		return
	}
	c.written = written
	if wasDialed {
		c.origin = dialed
	}
	c.Write(unsent)
}

// Steal is the first half of Release, and may be called from another thread. It makes epoll stop watching the
// descriptor. The loop's own thread must not use the connection afterwards. The caller must then call ForgetLater.
func (c *Conn) Steal() int {
	_ = c.loop.control(unix.EPOLL_CTL_DEL, int(c.fd), 0, 0, 0)
	return int(c.fd)
}

// ForgetLater queues c, so that the next Loop.ForgetStolen removes it from the loop. Any thread may call it. It does
// not wake the loop.
func (c *Conn) ForgetLater() {
	c.loop.mu.Lock()
	defer c.loop.mu.Unlock()
	c.loop.stolen = append(c.loop.stolen, c)
}

// ForgetStolen removes the connections passed to ForgetLater. Code that uses Steal must call it periodically.
func (l *Loop) ForgetStolen() {
	l.mu.Lock()
	stolen := l.stolen
	l.stolen = nil
	l.mu.Unlock()
	for _, c := range stolen {
		c.Forget()
	}
}

// Forget is the second half of Release: it removes the connection from the loop.
func (c *Conn) Forget() {
	c.releaseStall()
	c.closed = true
	c.loop.release(c.index)
}

// Closed reports whether the connection was closed or released.
func (c *Conn) Closed() bool { return c.closed }
