package loop

import (
	"fmt"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// acceptsPerTurn bounds how many connections a listener accepts in one turn.
	acceptsPerTurn = 64
	// acceptBackoff is how long a listener pauses when no descriptor is free.
	acceptBackoff = 100 * time.Millisecond
)

// Acceptor receives accepted sockets. They are close-on-exec and non-blocking, and the
// acceptor has to close them.
type Acceptor interface {
	Accepted(fd int, peer netip.AddrPort)
}

// Listener accepts connections from one listening socket.
type Listener struct {
	loop       *Loop
	acceptor   Acceptor
	fd         int
	index      uint32
	generation uint32
	pauseTimer Timer
	closed     bool
	pauses     atomic.Uint64 // counts the calls of pause
}

// PrepareListener sets the options that client connections need on their listening socket: TCP_NODELAY, keep-alive
// probes, and a limit on unsent bytes. A connection inherits them during its handshake, not in accept(2), so whoever
// opens the socket should call PrepareListener before listen(2). It has no effect on a Unix socket.
func PrepareListener(fd int) {
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	KeepAlive(fd)
	limitUnsent(fd, maxUnsent)
}

// Listen accepts connections from the listening socket fd. The loop takes ownership of fd, even if Listen fails.
func (l *Loop) Listen(fd int, a Acceptor) (*Listener, error) {
	if err := NonBlocking(fd); err != nil {
		unix.Close(fd)
		return nil, err
	}
	unix.CloseOnExec(fd)
	ln := &Listener{loop: l, acceptor: a, fd: fd}
	var err error
	ln.index, ln.generation, err = l.register(fd, unix.EPOLLIN, ln)
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	return ln, nil
}

// Close stops accepting. It removes the socket from epoll explicitly. Closing the descriptor would not do that while
// the socket is still open in another process.
func (ln *Listener) Close() {
	if ln.closed {
		return
	}
	ln.closed = true
	ln.loop.Stop(&ln.pauseTimer)
	_ = ln.loop.control(unix.EPOLL_CTL_DEL, ln.fd, 0, 0, 0)
	ln.loop.release(ln.index)
	unix.Close(ln.fd)
}

// AcceptQueued accepts up to acceptsPerTurn connections from the accept queue. Call it before Close, because closing
// the socket's last descriptor resets any connections that are still queued.
func (ln *Listener) AcceptQueued() {
	if !ln.closed {
		ln.ready(0)
	}
}

func (ln *Listener) abandon() { unix.Close(ln.fd) }

func (ln *Listener) ready(uint32) {
	for range acceptsPerTurn {
		fd, peer, errno := accept(ln.fd)
		switch errno {
		case 0:
			ln.acceptor.Accepted(fd, peer)
		case unix.EAGAIN:
			return
		case unix.ECONNABORTED, unix.EINTR, unix.EPROTO, unix.EPERM:
			// Only this connection failed, so try the next one.
		case unix.EINVAL:
			// Another process has stopped the socket, as the supervisor does with a socket that it removes.
			ln.pause()
			return
		default:
			// Out of descriptors or memory (EMFILE, ENFILE, ENOBUFS, ENOMEM).
			ln.loop.acceptPauses.Add(1)
			ln.pause()
			return
		}
		if ln.closed || !rawReadable(ln.fd) {
			// Stop if no connection is waiting. Polling is the cheaper way to find out, because accept(2) allocates a
			// socket and a file even if the queue is empty.
			return
		}
	}
}

// pause stops accepting for acceptBackoff. Without it, epoll would report the socket again in every turn.
func (ln *Listener) pause() {
	ln.pauses.Add(1)
	// Remove the socket from epoll entirely. If another process has shut it down, epoll reports it even with no events
	// selected.
	_ = ln.loop.control(unix.EPOLL_CTL_DEL, ln.fd, 0, 0, 0)
	ln.loop.Set(&ln.pauseTimer, acceptBackoff, ln)
}

// Expired implements Expirer: it ends a pause.
func (ln *Listener) Expired(*Timer) {
	if err := ln.loop.control(unix.EPOLL_CTL_ADD, ln.fd, unix.EPOLLIN, ln.index, ln.generation); err != nil {
		ln.pause() // the kernel is out of memory, so try again later
	}
}

func accept(listener int) (fd int, peer netip.AddrPort, errno syscall.Errno) {
	var raw unix.RawSockaddrAny
	size := uint32(unsafe.Sizeof(raw))
	n, _, errno := syscall.RawSyscall6(unix.SYS_ACCEPT4, uintptr(listener), uintptr(unsafe.Pointer(&raw)),
		uintptr(unsafe.Pointer(&size)), unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0, 0)
	if errno != 0 {
		return -1, netip.AddrPort{}, errno
	}
	return int(n), addrPort(&raw), 0
}

// addrPort converts an address from the kernel's form. It returns an invalid address for families other than IPv4 and
// IPv6.
func addrPort(raw *unix.RawSockaddrAny) netip.AddrPort {
	switch raw.Addr.Family {
	case unix.AF_INET:
		a := (*unix.RawSockaddrInet4)(unsafe.Pointer(raw))
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), port(a.Port))
	case unix.AF_INET6:
		a := (*unix.RawSockaddrInet6)(unsafe.Pointer(raw))
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr).Unmap(), port(a.Port))
	}
	return netip.AddrPort{}
}

// port converts a port from network byte order.
func port(p uint16) uint16 {
	b := (*[2]byte)(unsafe.Pointer(&p))
	return uint16(b[0])<<8 | uint16(b[1])
}

// LocalAddr returns the local address of a socket. For an accepted one, that is the address
// that the client connected to.
func LocalAddr(fd int) (netip.AddrPort, error) {
	var raw unix.RawSockaddrAny
	size := uint32(unsafe.Sizeof(raw))
	_, _, errno := syscall.RawSyscall(unix.SYS_GETSOCKNAME, uintptr(fd), uintptr(unsafe.Pointer(&raw)), uintptr(unsafe.Pointer(&size)))
	if errno != 0 {
		return netip.AddrPort{}, fmt.Errorf("read local address of descriptor %d: %w", fd, errno)
	}
	return addrPort(&raw), nil
}
