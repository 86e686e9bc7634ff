// Package bridge connects the event loops to Go code that blocks, in memory. The engine imports no net/http, and package
// nethttp also compiles where the engine does not, so both meet here.
//
//	client ─▶ exchange ─ Stream ─▶ http.Server ─▶ handler ─ Stream ─▶ exchange ─▶ backend
//
// The first Stream carries HTTP/1.1, so that a real http.Server can serve it. The second one exists only if the handler
// calls a pool, and carries parsed heads and plain bodies.
package bridge

import (
	"crypto/tls"
	"net/netip"

	"github.com/cirque-lb/lb/internal/l7/private"
	"github.com/cirque-lb/lb/l7"
)

// Handler begins to serve a request on another goroutine, and must not block. The engine calls cancel if the request
// ends before its response is complete. The handler must call Stream.Release in any case.
type Handler func(*Call) (cancel func())

// Filter returns a filter that makes h the target of its route. It cannot use stock.Extend, whose package needs Linux.
func Filter(h Handler) l7.Filter {
	var f l7.Filter
	*private.FilterExtras.(func(*l7.Filter) *any)(&f) = h
	return f
}

// Call is one request for a Handler. The facts about the client do not travel in headers, where it could forge them.
type Call struct {
	Stream        Stream
	Client, Local netip.AddrPort
	TLS           *tls.ConnectionState
	Version       l7.Version
	Route         string
	Pools         Pools
}

// Pools sends requests on behalf of a Call, also after that has ended.
type Pools interface {
	// Send takes ownership of req. Unless req.Length is 0, the caller writes the body to the stream. Any goroutine may
	// call Send.
	Send(pool string, req *l7.Request) *Stream
}
