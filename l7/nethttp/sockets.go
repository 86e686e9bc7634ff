package nethttp

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

// requestsPerSocket limits the concurrent requests on one socket. If all sockets are full, another socket is opened.
//
// The limit keeps new requests from queueing behind long-running ones. They would queue if the socket's backlog filled
// up, or if the proxy reached its default limit of connections per backend. This value is low enough to avoid both.
const requestsPerSocket = 128

// sockets are shared by all handlers in the process. The sockets are opened on demand, so that validation opens none.
var sockets socketSet

type socketSet struct {
	mu    sync.Mutex
	open  []*socket
	users int // counts requests and running filters; the last to leave closes the sockets
}

// socket is one of the private Unix sockets through which the proxy reaches the handlers.
type socket struct {
	backend  l7.Backend
	server   http.Server
	requests int // guarded by socketSet.mu
}

// acquire returns a socket with room for a request. It prefers the first sockets, so that their connections are reused.
func (set *socketSet) acquire() (*socket, error) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for i := range maxRequests / requestsPerSocket {
		if i == len(set.open) {
			s, err := openSocket()
			if err != nil {
				return nil, &l7.Error{Status: 503, Reason: lb.Overload, Err: err}
			}
			set.open = append(set.open, s)
		}
		if s := set.open[i]; s.requests < requestsPerSocket {
			s.requests++
			set.users++
			return s, nil
		}
	}
	return nil, &l7.Error{Status: 503, Reason: lb.Overload, Err: fmt.Errorf("handlers already serve %d requests", maxRequests)}
}

// release removes one user from the set, and closes all sockets if that was the last user. A request passes the socket
// that it acquired. keepOpen has no socket, and passes nil.
func (set *socketSet) release(s *socket) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if s != nil {
		s.requests--
	}
	set.users--
	if set.users == 0 {
		for _, s := range set.open {
			go s.server.Close() // on a goroutine, because Close waits for Serve and would block the event loop
		}
		set.open = nil
	}
}

// keepOpen keeps the sockets open between requests, until ctx ends. It is a Handler's Filter.Run function.
func (set *socketSet) keepOpen(ctx context.Context) error {
	set.mu.Lock()
	set.users++
	set.mu.Unlock()
	<-ctx.Done()
	set.release(nil)
	return nil
}

// openSocket starts a server on a new abstract Unix socket, because a worker may not create files. The server needs no
// timeouts: its only client is the proxy, which applies the route's timeouts and closes idle connections.
func openSocket() (*socket, error) {
	name := "@lbd-handler-" + rand.Text()
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: name})
	if err != nil {
		return nil, err
	}
	s := &socket{backend: l7.Backend{Socket: name}, server: http.Server{
		Handler:                      http.HandlerFunc(serveTicket),
		ErrorLog:                     slog.NewLogLogger(slog.Default().Handler(), slog.LevelWarn),
		DisableGeneralOptionsHandler: true,
	}}
	go func() { _ = s.server.Serve(privateListener{listener}) }() // it retries temporary errors, and ends at Close
	return s, nil
}

// privateListener closes connections from other processes without reading from them.
type privateListener struct{ *net.UnixListener }

func (l privateListener) Accept() (net.Conn, error) {
	for {
		c, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}
		if isFromThisProcess(c) {
			return c, nil
		}
		c.Close()
	}
}
