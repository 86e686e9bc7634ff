package server

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// nodeSockets are the listening sockets for other nodes. Server.mu guards them.
type nodeSockets struct {
	bind netip.AddrPort // invalid if there are no sockets
	fds  []int
	err  string // the error from the last attempt to listen
}

// ListenForNodes opens the sockets on which other nodes connect, one socket for each thread. If bind is invalid, it
// closes the sockets instead.
//
// Unlike the sockets for clients, these sockets belong to the worker and close when it exits. That is harmless: if
// another node cannot get a response from this one, it asks the backend instead.
func (srv *Server) ListenForNodes(bind netip.AddrPort) {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	if srv.drainStarted.Load() {
		bind = netip.AddrPort{}
	}
	now := &srv.nodeSockets
	if now.bind == bind {
		return
	}
	for _, fd := range now.fds {
		srv.StopAccept(engine.PeerListener, fd)
	}
	*now = nodeSockets{err: now.err}
	if !bind.IsValid() {
		return
	}
	fds, err := listenShared(bind, len(srv.Threads))
	if err != nil {
		if now.err != err.Error() {
			srv.Log.Error("other nodes can't use the cache and the limits of this worker", "err", err)
		}
		now.err = err.Error()
		return
	}
	*now = nodeSockets{bind: bind, fds: fds}
	for i, fd := range fds {
		t := srv.Threads[i]
		t.Loop.Post(func() {
			if t.Draining {
				unix.Close(fd)
			} else if err := t.listen(engine.PeerListener, fd); err != nil {
				srv.Log.Error("cannot accept", "listener", engine.PeerListener, "err", err)
			}
		})
	}
}

// listenShared opens n listening sockets on an address that other processes may also listen on.
func listenShared(bind netip.AddrPort, n int) (fds []int, err error) {
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		if failed := c.Control(func(fd uintptr) {
			loop.PrepareListener(int(fd))
			err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
		}); failed != nil {
			return failed
		}
		return err
	}}
	config.SetMultipathTCP(false)
	for range n {
		fd := -1
		if fd, err = listenOnce(&config, bind); err != nil {
			break
		}
		fds = append(fds, fd)
	}
	if err != nil {
		for _, fd := range fds {
			unix.Close(fd)
		}
		return nil, fmt.Errorf("listen for other nodes: %w", err)
	}
	return fds, nil
}

func listenOnce(c *net.ListenConfig, bind netip.AddrPort) (fd int, err error) {
	l, err := c.Listen(context.Background(), "tcp", bind.String())
	if err != nil {
		return -1, err
	}
	defer l.Close()
	raw, err := l.(*net.TCPListener).SyscallConn()
	if err != nil {
		return -1, err
	}
	failed := raw.Control(func(s uintptr) { fd, err = unix.FcntlInt(s, unix.F_DUPFD_CLOEXEC, 0) })
	if failed != nil {
		return -1, failed
	}
	return fd, err
}
