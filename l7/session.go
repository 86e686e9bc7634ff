package l7

import (
	"context"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/l7/h1"
	"github.com/cirque-lb/lb/l7/share"
)

// Session is the state of one request for its filters. Only the current phase may use it.
// Its memory is reused after the Log phases.
type Session struct {
	Request  *Request  // from the client
	Response *Response // nil until the response's head was received or generated
	Route    *Route
	Pool     *Pool    // nil until the end of the Request phases, unless a filter selects one
	Backend  *Backend // of the current attempt; nil before it is selected
	Attempt  int      // number of the current attempt, from 1
	Start    time.Time
	// Trailer has the trailers of the response. The last ResponseBody phase can change
	// them.
	Trailer Header

	locals   []localEntry
	exchange *exchange
	ctx      context.Context // of a Blocking phase; nil: none runs
}

// Context returns the context of a phase of a Blocking filter. It ends when the client
// closes the connection, and after timeout.request. In other phases it never ends.
func (s *Session) Context() context.Context {
	if s.ctx == nil {
		return context.Background()
	}
	return s.ctx
}

// Client returns the address of the client. If the request came through trusted proxies,
// it is the one that they name in X-Forwarded-For. It is invalid for clients on a Unix
// socket.
func (s *Session) Client() netip.Addr {
	addr := s.Request.Client.Addr().Unmap()
	if s.exchange == nil || !s.exchange.view.trusts(addr) {
		return addr
	}
	return s.exchange.view.originalClient(addr, s.Request.Header)
}

// ShareOwner returns the client whose share of a common bound the request uses: the network of
// Client, and the connection. A filter with a queue or a limit passes it to package share.
func (s *Session) ShareOwner() share.Client {
	return share.Client{Network: share.Network(s.Client()), Connection: s.Request.Client}
}

// Scheme returns the scheme that the client used, http or https. Behind a trusted proxy
// it is that of X-Forwarded-Proto.
func (s *Session) Scheme() string {
	if proto, ok := s.Request.Header.Lookup("x-forwarded-proto"); ok && s.Trusted() && (equalFold(proto, "https") || equalFold(proto, "http")) {
		return strings.ToLower(proto)
	}
	return s.Request.Scheme
}

// Host returns the host that selected the route: in lower case, without a final dot, and with the
// client's port unless that is the default of the scheme.
func (s *Session) Host() string {
	a, _ := h1.ParseAuthority(s.Request.hostOrLocal())
	if a.Port == 0 || a.Port == portOf(h1.Authority{}, s.Scheme()) {
		return a.Name
	}
	return a.Name + ":" + strconv.Itoa(int(a.Port))
}

// Trusted reports whether the request came from a trusted proxy.
func (s *Session) Trusted() bool {
	return s.exchange != nil && s.exchange.view.trusts(s.Request.Client.Addr())
}

// HasDefaultBody reports whether the proxy chose the body of the response: it is the text for
// an error, or it is empty because `respond` of the route has no body.
func (s *Session) HasDefaultBody() bool {
	x := s.exchange
	if x == nil || !x.generated {
		return false
	}
	respond := s.Route.Config.Respond
	return x.generatedError || respond != nil && respond.Body == "" && x.turnaround == len(x.chain.filters)
}

// DiscardBody discards the body of a backend's response, in a Response phase that runs on the loop. It
// returns the response that replaces it, without the fields about that body. Set its Body.
func (s *Session) DiscardBody() *Response {
	x := s.exchange
	h := withoutDigests(s.Response.Header.Clone())
	for _, name := range [...]string{"content-type", "content-encoding", "content-language", "content-range", "content-disposition", "etag", "last-modified", "accept-ranges", "trailer"} {
		h = h.without(name)
	}
	s.Response = &Response{Status: s.Response.Status, Header: h}
	x.abortAttempt()
	x.thread.loop.Disarm(&x.timer)
	x.generated, x.responseComplete, x.turnaround = true, true, x.currentFilter
	return s.Response
}

// FromBackend reports whether a backend or the cache supplied the response.
func (s *Session) FromBackend() bool {
	return s.exchange != nil && s.Response != nil && !s.exchange.generated
}

// PoolNamed returns a pool of the configuration; nil: there is none with this name. A
// Request phase can set it as the session's Pool.
func (s *Session) PoolNamed(name string) *Pool {
	if s.exchange == nil {
		return nil
	}
	return s.exchange.view.byName[name]
}

// Count counts an event in the metric lbd_filter_events_total. Use constant names,
// because each one creates a time series.
func (s *Session) Count(filter, event string) {
	if s.exchange != nil {
		s.exchange.thread.tally.event("lbd_filter_events_total", "filter", filter, "event", event)
	}
}

// SkipBody excludes the filter from the body of this message. After a call in the Request
// phase its RequestBody does not run, and after one in the Response phase its
// ResponseBody. A body that no filter reads keeps its Content-Length.
func (s *Session) SkipBody() {
	if s.exchange != nil {
		s.exchange.skipBody()
	}
}

type localEntry struct {
	key   any // the *Local
	value interface{ reset() }
}

// Local stores a value of a filter in each request. The zero value is ready for use.
// Declare it where the filter is built, so that all phases share it.
type Local[T any] struct{ _ byte } // not empty, because the address must be unique

type localValue[T any] struct{ v T }

func (l *localValue[T]) reset() { var zero T; l.v = zero }

// Of returns the value for the request of s, which is zero at first. The pointer is valid
// until the Log phases have ended.
func (l *Local[T]) Of(s *Session) *T {
	for i := range s.locals {
		if s.locals[i].key == any(l) {
			return &s.locals[i].value.(*localValue[T]).v
		}
	}
	value := new(localValue[T])
	s.locals = append(s.locals, localEntry{l, value})
	return &value.v
}

// resetLocals zeroes the values of all Locals. Their memory is reused by the next
// request, unless there are many, from several routes.
func (s *Session) resetLocals() {
	const keep = 16
	if len(s.locals) > keep {
		s.locals = nil
	}
	for i := range s.locals {
		s.locals[i].value.reset()
	}
}
