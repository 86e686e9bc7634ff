package nethttp

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"runtime/debug"
	"sync"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/bridge"
	"github.com/cirque-lb/lb/l7"
)

// Handler returns a filter that makes h the target of the filter's route, as config.Route.Handler does. Put this filter
// last among the route's filters. The route needs no pool. The same filter can serve any number of routes.
//
// A real http.Server calls h, at most once for each request, over a connection in memory. So h can read and write at
// the same time, flush, use trailers, and hijack the connection of a request with an Upgrade field, such as a
// WebSocket. The context of the request ends when the client leaves or a timeout of the route expires. A panic is
// logged and gives a 500, or aborts a response that has begun. http.ErrAbortHandler aborts without a response.
//
// h gets the request as a backend would, with the changes of all filters and with X-Forwarded-For. The path is the one
// that selected the route: /a/../b and //b arrive as /b. Host, Proto and TLS describe the client's request. RemoteAddr
// is l7.Session.Client, with port 0 if the address came from a trusted proxy's header.
//
// If the route has `cache`, h runs only when the cache fetches a response, and gets no TLS then. So a check of
// credentials inside h does not protect stored responses. The proxy therefore rejects such a route, unless you set
// Cacheable in the returned filter.
//
// ParseMultipartForm keeps large uploads in os.TempDir, so a program that uses it must list that directory in
// daemon.Program.Write.
//
// A worker admits one call of a handler for each 96 KiB of limits.memory, up to 32768. Beyond that, it admits as many
// again from clients with few calls in progress, and others get a 503. A call counts until h returns, even if its
// client has left. A reload does not disturb requests. In an upgrade, requests stay in the old worker, and must finish
// before that worker's drain ends.
func Handler(h http.Handler) l7.Filter {
	if h == nil {
		panic("nethttp: nil handler")
	}
	server := newServer(h)
	serve := func(call *bridge.Call) (cancel func()) {
		c := &conn{Stream: &call.Stream, call: call}
		c.ctx, cancel = context.WithCancel(context.WithValue(context.Background(), connKey{}, c))
		_ = server.Serve((*listener)(c)) // starts the connection's goroutine, and fails at the second Accept
		return cancel
	}
	return bridge.Filter(serve)
}

// newServer returns a server without timeouts, because the proxy applies those of the route. Each request gets its own
// connection, so nothing that one client leaves behind can reach the next.
func newServer(h http.Handler) *http.Server {
	s := &http.Server{
		Handler:     http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { connOf(r.Context()).serve(h, w, r) }),
		BaseContext: func(l net.Listener) context.Context { return l.(*listener).ctx },
		ConnState:   func(c net.Conn, state http.ConnState) { c.(*conn).enter(state) },
		Protocols:   new(http.Protocols),

		DisableGeneralOptionsHandler: true,
	}
	s.Protocols.SetHTTP1(true)
	s.SetKeepAlivesEnabled(false)
	return s
}

// conn is the net.Conn of one request.
type conn struct {
	*bridge.Stream
	call       *bridge.Call
	ctx        context.Context
	isAccepted bool
	writing    sync.Mutex // keeps concurrent writes whole, as a socket does

	mu         sync.Mutex // guards the fields below
	isHijacked bool
	panicked   *l7.Error
}

type connKey struct{}

// connOf returns the connection from whose request ctx derives, or nil.
func connOf(ctx context.Context) *conn {
	c, _ := ctx.Value(connKey{}).(*conn)
	return c
}

func (c *conn) serve(h http.Handler, w http.ResponseWriter, r *http.Request) {
	defer c.afterHandler()
	v := c.call.Version
	r.Proto, r.ProtoMajor, r.ProtoMinor, r.TLS = v.String(), int(v/10), int(v%10), c.call.TLS
	if r.ContentLength != 0 {
		_ = http.NewResponseController(w).EnableFullDuplex() // net/http's own writers always support it
	}
	if r.ContentLength < 0 && r.Trailer == nil {
		r.Trailer = http.Header{} // so that copies of r get the trailers too
	}
	h.ServeHTTP(w, r)
}

// afterHandler records a panic for Close, so that a partial response does not look complete.
func (c *conn) afterHandler() {
	var e *l7.Error
	if value := recover(); value != nil {
		e = &l7.Error{Reason: lb.FilterPanic, Err: fmt.Errorf("handler panicked: %v", value)}
		if value != http.ErrAbortHandler {
			e.Status = http.StatusInternalServerError
			slog.Error("handler panicked", "route", c.call.Route, "panic", fmt.Sprint(value), "stack", string(debug.Stack()))
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.panicked = e
	if c.isHijacked { // the server will not close the connection
		if e != nil {
			c.Finish(nil, e, nil)
		}
		c.Release()
	}
	if e != nil {
		panic(http.ErrAbortHandler)
	}
}

func (c *conn) enter(state http.ConnState) {
	switch state {
	case http.StateHijacked:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.isHijacked = true
		c.EndWithResponse()
	case http.StateClosed:
		c.Release()
	}
}

func (c *conn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	return c.Stream.Write(p)
}

func (c *conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.panicked != nil {
		c.Finish(nil, c.panicked, nil)
	}
	return c.Stream.Close()
}

func (c *conn) LocalAddr() net.Addr  { return netAddr(c.call.Local) }
func (c *conn) RemoteAddr() net.Addr { return netAddr(c.call.Client) }

func netAddr(a netip.AddrPort) net.Addr {
	if !a.IsValid() {
		return &net.UnixAddr{Name: "@", Net: "unix"} // as package net reports a client on a Unix socket
	}
	return net.TCPAddrFromAddrPort(a)
}

// listener yields its one connection, because an http.Server has no other way to receive one.
type listener conn

func (l *listener) Accept() (net.Conn, error) {
	if l.isAccepted {
		return nil, net.ErrClosed
	}
	l.isAccepted = true
	return (*conn)(l), nil
}

func (l *listener) Addr() net.Addr { return (*conn)(l).LocalAddr() }
func (l *listener) Close() error   { return nil }
