package loop

import (
	"fmt"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// Dialer is a User that is also told the result of Conn.Dial.
type Dialer interface {
	User
	// Connected reports the result of Dial. After an error the connection is closed.
	Connected(err error)
}

// dialsPerTurn bounds how many connections one turn starts. Each can be costly: if the backend runs on the same host,
// connect also does the kernel's work for the backend's side. Starting 10 000 at once delayed all other clients by 5 s.
const dialsPerTurn = 16

// dial is a queued connection, which a later turn will start.
type dial struct {
	conn   *Conn
	number uint32 // conn.index when this dial was queued; if they differ later, the dial is obsolete
	to     Remote
}

// Remote is the address to connect to.
type Remote struct {
	Addr      netip.AddrPort // if this is invalid, Path is used
	Second    netip.Addr     // another address of the same server, tried if Addr fails; optional
	KeepAlive bool           // enable TCP keep-alive, for a connection that may stay silent for long
	Path      string         // the path of a Unix socket
	From      netip.Addr     // the local address; if it is invalid, the kernel selects one
	// Priority starts the connection even if kernel TCP memory is short. Set it when dialling on behalf of a client
	// that is known to read its responses.
	Priority bool
}

// Dial starts to connect c. Connected is called later, never from within Dial. There is no
// timeout; Close cancels the attempt.
func (c *Conn) Dial(l *Loop, to Remote, d Dialer) error {
	if l.dialsStarted >= dialsPerTurn || !to.Priority && !l.memoryPressure.mayDial() {
		l.lastDialNumber++
		*c = Conn{loop: l, user: d, fd: -1, index: l.lastDialNumber, origin: connecting, readSize: firstRead}
		queue := &l.queuedDials
		if to.Priority {
			queue = &l.priorityDials
		}
		*queue = append(*queue, dial{c, l.lastDialNumber, to})
		return nil
	}
	return c.dial(l, to, d)
}

// IsDialQueued reports whether Dial has queued the connection and the loop has not started it yet, so that the server
// knows nothing of it. A connection stays queued while the loop is overloaded, or while kernel TCP memory is short.
func (c *Conn) IsDialQueued() bool { return c.origin == connecting && c.fd < 0 && !c.closed }

// cancelQueuedDial notes that a queued connection was closed. Once more than half of the queued connections are closed,
// it removes the closed ones. That matters because the queues can grow long while kernel memory is short.
func (l *Loop) cancelQueuedDial() {
	l.canceledDials++
	if 2*l.canceledDials <= len(l.priorityDials)+len(l.queuedDials) {
		return
	}
	l.canceledDials = 0
	unwanted := func(d dial) bool { return !d.wanted() }
	l.priorityDials = slices.DeleteFunc(l.priorityDials, unwanted)
	l.queuedDials = slices.DeleteFunc(l.queuedDials, unwanted)
}

// wanted reports whether the connection is still open and waits for this dial.
func (d *dial) wanted() bool { return d.conn.fd < 0 && !d.conn.closed && d.conn.index == d.number }

// startQueuedDials starts queued connections, newest first. If the queue is long, the oldest requests will time out
// anyway, while newer ones can still succeed.
func (l *Loop) startQueuedDials() {
	l.dialsStarted = 0
	l.startDials(&l.priorityDials)
	l.startDials(&l.queuedDials)
}

func (l *Loop) startDials(queue *[]dial) {
	for len(*queue) > 0 && l.dialsStarted < dialsPerTurn {
		last := len(*queue) - 1
		next := (*queue)[last]
		wanted := next.wanted()
		if wanted && !next.to.Priority && !l.memoryPressure.mayDial() {
			return
		}
		(*queue)[last] = dial{}
		*queue = (*queue)[:last]
		if wanted {
			next.conn.startDial(next)
		}
	}
}

// startDial begins a queued connection and keeps the output that it has buffered.
func (c *Conn) startDial(next dial) {
	queued := *c
	if err := c.dial(c.loop, next.to, queued.user.(Dialer)); err != nil {
		*c = queued
		c.Close()
		c.user.(Dialer).Connected(err)
		return
	}
	c.out, c.notifyWritable, c.paused, c.shutdownPending, c.closePending = queued.out, queued.notifyWritable, queued.paused, queued.shutdownPending, queued.closePending
}

func (c *Conn) dial(l *Loop, to Remote, d Dialer) error {
	l.dialsStarted++
	family, sa := sockaddr(to.Addr, to.Path)
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("create socket: %w", err)
	}
	if family != unix.AF_UNIX {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
		if to.KeepAlive {
			KeepAlive(fd)
		}
	}
	if to.From.IsValid() && family != unix.AF_UNIX {
		if err := bindFrom(fd, to.From); err != nil {
			unix.Close(fd)
			return err
		}
	}
	err = unix.Connect(fd, sa)
	if err != nil && err != unix.EINPROGRESS && err != unix.EINTR {
		unix.Close(fd)
		if to.Second.IsValid() {
			return c.dial(l, to.second(), d)
		}
		return os.NewSyscallError("connect", err)
	}
	if err := c.init(l, fd, d, unix.EPOLLOUT); err != nil {
		return err
	}
	c.origin = connecting
	if to.Second.IsValid() {
		if l.secondDials == nil {
			l.secondDials = map[*Conn]Remote{}
		}
		l.secondDials[c] = to.second()
	}
	return nil
}

func (r Remote) second() Remote {
	r.Addr, r.Second = netip.AddrPortFrom(r.Second, r.Addr.Port()), netip.Addr{}
	return r
}

// bindFrom binds fd to a local address, but lets connect(2) choose the port later. By then the kernel knows the remote
// address, so it can reuse one local port for different remote addresses.
func bindFrom(fd int, from netip.Addr) error {
	_, sa := sockaddr(netip.AddrPortFrom(from, 0), "")
	_ = unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1) // without it bind would reserve a port
	return os.NewSyscallError("bind to "+from.String(), unix.Bind(fd, sa))
}

func sockaddr(addr netip.AddrPort, path string) (int, unix.Sockaddr) {
	switch {
	case !addr.IsValid():
		return unix.AF_UNIX, &unix.SockaddrUnix{Name: path}
	case addr.Addr().Unmap().Is4():
		return unix.AF_INET, &unix.SockaddrInet4{Port: int(addr.Port()), Addr: addr.Addr().Unmap().As4()}
	}
	return unix.AF_INET6, &unix.SockaddrInet6{Port: int(addr.Port()), Addr: addr.Addr().As16()}
}

// finishDial handles the result of connect.
func (c *Conn) finishDial() {
	code, err := unix.GetsockoptInt(int(c.fd), unix.SOL_SOCKET, unix.SO_ERROR)
	if err == nil && code != 0 {
		err = os.NewSyscallError("connect", unix.Errno(code))
	}
	second, hasSecond := c.loop.secondDials[c]
	delete(c.loop.secondDials, c)
	if err != nil && hasSecond {
		c.loop.release(c.index)
		rawClose(int(c.fd))
		c.fd = -1
		c.startDial(dial{to: second})
		return
	}
	c.origin = dialed
	d := c.user.(Dialer)
	if err != nil {
		c.Close()
		d.Connected(err)
		return
	}
	c.setInterest(readEvents)
	if len(c.out) > 0 || c.shutdownPending {
		c.scheduleFlush()
	}
	d.Connected(nil)
}
