package worker

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// socketSet holds a worker's descriptors for all of the node's listening sockets. An event loop that accepts on a
// socket gets its own duplicate of the descriptor.
type socketSet struct {
	stored    map[control.SocketName]int
	running   map[control.SocketName]accepting
	listeners map[netip.AddrPort]string // maps an address to its listener's name
}

// accepting is a socket that an event loop accepts on.
type accepting struct {
	thread   int
	listener string
	fd       int // owned by the proxy
}

func newSocketSet() socketSet {
	return socketSet{map[control.SocketName]int{}, map[control.SocketName]accepting{}, map[netip.AddrPort]string{}}
}

// add stores a socket. If the name is already stored, it closes fd instead.
func (s *socketSet) add(name control.SocketName, fd int) {
	if _, twice := s.stored[name]; twice {
		unix.Close(fd)
		return
	}
	s.stored[name] = fd
}

func (s *socketSet) drop(server Server, name control.SocketName) {
	if a, ok := s.running[name]; ok {
		server.StopAccept(a.listener, a.fd)
		delete(s.running, name)
	}
	if fd, ok := s.stored[name]; ok {
		unix.Close(fd)
		delete(s.stored, name)
	}
}

// closeAll closes the stored sockets. The proxy closes the sockets on which event loops accept.
func (s *socketSet) closeAll() {
	clear(s.running)
	for name, fd := range s.stored {
		unix.Close(fd)
		delete(s.stored, name)
	}
}

// list returns all sockets in a stable order.
func (s *socketSet) list() (names []control.SocketName, fds []int) {
	for name := range s.stored {
		names = append(names, name)
	}
	slices.SortFunc(names, func(a, b control.SocketName) int {
		if c := a.Bind.Compare(b.Bind); c != 0 {
			return c
		}
		return a.Slot - b.Slot
	})
	for _, name := range names {
		fds = append(fds, s.stored[name])
	}
	return names, fds
}

// wanted returns the sockets to accept on. threads maps each slot to its thread.
func (s *socketSet) wanted(threads map[int]int) map[control.SocketName]accepting {
	out := map[control.SocketName]accepting{}
	for name := range s.stored {
		listener, configured := s.listeners[name.Bind]
		if thread, ours := threads[name.Slot]; ours && configured {
			out[name] = accepting{thread: thread, listener: listener}
		}
	}
	return out
}

// acceptOn makes the server accept on exactly the given sockets. It starts accepting on the new ones before it stops
// accepting on the old ones.
func (s *socketSet) acceptOn(server Server, want map[control.SocketName]accepting) error {
	var errs []error
	var stop []accepting
	for name, now := range s.running {
		if w, ok := want[name]; !ok || w.thread != now.thread || w.listener != now.listener {
			stop = append(stop, now)
			delete(s.running, name)
		}
	}
	for name, w := range want {
		if _, ok := s.running[name]; ok {
			continue
		}
		fd, err := unix.FcntlInt(uintptr(s.stored[name]), unix.F_DUPFD_CLOEXEC, 10)
		if err == nil {
			w.fd = fd
			err = server.Accept(w.thread, w.listener, fd)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("accept on slot %d of %s: %w", name.Slot, name.Bind, err))
			continue
		}
		s.running[name] = w
	}
	for _, a := range stop {
		server.StopAccept(a.listener, a.fd)
	}
	return errors.Join(errs...)
}
