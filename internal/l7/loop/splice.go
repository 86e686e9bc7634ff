package loop

import (
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// spliceFrom is a threshold: after a read of at least this size, the next input is spliced. For smaller reads,
	// copying costs less than using the pipe.
	spliceFrom = 16 << 10
	// Splicing stops after splicesAhead small reads in a row. A single small read is not enough, because the last piece
	// of a long message is often small.
	splicesAhead = 3
	// pipeRetry is how long a loop falls back to copying after it has failed to get a pipe.
	pipeRetry = 10 * time.Second
)

// splicer is a User that forwards input unchanged to another connection on the same loop. That lets the loop move large
// input with splice(2), without copying. The user must still be prepared to get any input through Received.
type splicer interface {
	// SpliceTarget returns where the next input goes, and up to how many bytes. If the limit is 0, or the transport is
	// not a plain connection, the input goes to Received instead.
	SpliceTarget() (to Transport, limit int64)
	// Spliced is called instead of Received after n bytes were read and written to the target, as if by Write.
	Spliced(n int)
}

// splice forwards up to span bytes of input to the user's SpliceTarget, and returns how many it forwarded. If it
// returns 0 without an error, the caller must do a normal read. splice(2) moves nothing at a FIN, on an empty socket,
// or at TCP urgent data, and only a read can tell these cases apart.
func (c *Conn) splice(span int) (int, error) {
	user, ok := c.user.(splicer)
	if !ok {
		return 0, nil
	}
	target, limit := user.SpliceTarget()
	to, ok := target.(*Conn)
	if !ok || limit <= 0 || !to.acceptsSplice() || !c.loop.pipe.open(c.loop.now) {
		return 0, nil
	}
	n, errno := rawSplice(int(c.fd), c.loop.pipe.in, int(min(int64(span), limit)))
	if isSocketError(errno) {
		return 0, os.NewSyscallError("read", errno)
	}
	if n > 0 {
		to.writePipe(n)
		c.noteRead(n, span)
		user.Spliced(n)
	}
	return n, nil
}

// acceptsSplice reports whether output can go directly to the kernel.
func (c *Conn) acceptsSplice() bool {
	return c.loop != nil && !c.closed && !c.closePending && c.writeErrno == 0 && !c.blocked && c.origin != connecting &&
		c.Buffered() == 0 && !c.sendsFile
}

// writePipe is like Write, for the n bytes in the loop's pipe. It leaves the pipe empty.
func (c *Conn) writePipe(n int) {
	l := c.loop
	sent, errno := rawSplice(l.pipe.out, int(c.fd), n)
	c.written += uint64(sent)
	if sent == n {
		return
	}
	rest := l.pipe.drain(l.input[:n-sent])
	if isSocketError(errno) && c.seesReadError() {
		c.stopWriting(errno)
		return
	}
	// The splice may have been cut short by a RST, and swallowed the error, which the kernel reports only once. A later
	// read would then mistake the RST for a FIN. A write still fails, so write the remaining bytes at once to find out.
	c.write(rest, true)
}

// isSocketError distinguishes connection errors from errors of splice(2) itself, which a sandbox may forbid.
func isSocketError(errno unix.Errno) bool {
	switch errno {
	case 0, unix.EAGAIN, unix.EINVAL, unix.ENOSYS, unix.EPERM, unix.EOPNOTSUPP, unix.ENOMEM:
		return false
	}
	return true
}

// pipe is a loop's single pipe for splicing. It is empty between events, so no connection owns it.
type pipe struct {
	in, out int
	isOpen  bool
	retryAt time.Duration
}

// open creates the pipe on first use, and reports whether one is available. It rejects a small pipe, which is slower
// than copying. The kernel creates pipes of only 8 KiB once a Unix user has exceeded fs.pipe-user-pages-soft.
func (p *pipe) open(now time.Duration) bool {
	if p.isOpen || now < p.retryAt {
		return p.isOpen
	}
	p.retryAt = now + pipeRetry
	var fds [2]int
	if unix.Pipe2(fds[:], unix.O_CLOEXEC|unix.O_NONBLOCK) != nil {
		return false
	}
	p.out, p.in, p.isOpen = fds[0], fds[1], true
	if _, err := unix.FcntlInt(uintptr(p.in), unix.F_SETPIPE_SZ, MaxIO); err != nil {
		p.close()
	}
	return p.isOpen
}

// drain empties the pipe into b. len(b) must equal the number of bytes in the pipe.
func (p *pipe) drain(b []byte) []byte {
	if n, errno := raw(unix.SYS_READ, p.out, b); n != len(b) {
		// Do not carry on: the bytes left in the shared pipe would be sent to the wrong connection.
		panic("loop: short read from the pipe: " + errno.Error())
	}
	return b
}

func (p *pipe) close() {
	if p.isOpen {
		p.isOpen = false
		unix.Close(p.in)
		unix.Close(p.out)
	}
}

// rawSplice moves up to n bytes between a socket and a pipe.
func rawSplice(from, to, n int) (int, syscall.Errno) {
	for {
		moved, _, errno := syscall.RawSyscall6(unix.SYS_SPLICE, uintptr(from), 0, uintptr(to), 0, uintptr(n), unix.SPLICE_F_NONBLOCK)
		if errno != unix.EINTR {
			return max(int(moved), 0), errno
		}
	}
}
