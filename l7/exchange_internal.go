package l7

import (
	"cmp"
	"time"

	"github.com/cirque-lb/lb/l7/internal/balance"
)

// kind is the origin of a request. It decides about the log line, canaries, session cookies and forwarding fields.
type kind uint8

// The kinds. The proxy itself makes those from kindMirror on, see thread.start.
const (
	kindClient     kind = iota
	kindPeer            // from another node, which has applied the filters and writes the log line
	kindMirror          // a copy whose response is discarded
	kindSubrequest      // of a filter
	kindFetch           // of a responder, which may send the response to several clients
	kindPeerCall        // a message to another node
)

// internalRequest describes a request that the proxy itself makes.
type internalRequest struct {
	Kind     kind
	Request  *Request    // must stay valid until the exchange is done
	Parsed   []byte      // see exchange.checkedRequest
	Route    *builtRoute // has the time-outs and retries
	Pool     *builtPool
	Backend  *builtBackend // of the only attempt, without filters; if nil, the balancer selects one
	Affinity uint64        // balance.Hash of the address of a preferred backend, or 0
	Filters  *chain        // may be nil
	Parent   parent        // zero if no request caused this one
	Mirror   *mirrorCopy   // taken from the parent, or nil
	Deadline time.Duration // loop time

	trusted  Header // see Subrequest.Trusted
	body     []byte
	trailers Header
}

// parent is what an internal request keeps of the request that caused it. It outlives that request.
type parent struct {
	view  *view
	trace traceContext
}

// asParent returns the configuration and the span of the request.
func (x *exchange) asParent() parent { return parent{x.view, x.traceContext()} }

// internalClient is the downstream of an internal request.
type internalClient interface {
	downstream
	// started is the first call. The exchange is valid until done.
	started(*exchange)
	// ended precedes done, in place of the log line.
	ended(*exchange)
	// hasClient reports whether the response goes to a client as it arrives.
	hasClient() bool
}

// start begins a request that the proxy itself makes. It is the only way to do so. The request can fail at once, so d
// may get all its calls before start returns.
func (t *thread) start(d internalClient, r *internalRequest) {
	x := t.newExchange(d)
	x.register(r.Request, cmp.Or(r.Parent.view, t.engine.view.Load()))
	x.joinTrace(r.Parent.trace)
	x.setRoute(r.Route)
	x.setPool(r.Pool)
	x.kind, x.internal, x.deadline = r.Kind, d, r.Deadline
	x.parsed, x.affinity, x.mirror, x.trustedFields = r.Parsed, r.Affinity, r.Mirror, r.trusted
	x.requestComplete, x.bufferFromStart, x.trailers = true, true, r.trailers
	if len(r.body) > 0 {
		x.requestBuffer, x.bytesIn = t.loop.Append(nil, r.body), int64(len(r.body))
	}
	d.started(x)
	switch {
	case r.Backend != nil:
		x.session.Attempt = 1
		x.connect(r.Backend)
	case r.Filters != nil:
		x.useChain(r.Filters)
		x.requestPhases(0)
	default:
		x.dispatchTo(r.Pool)
	}
}

// preferredBackend returns the backend that internalRequest.Affinity names, or nil if the balancer selects one.
func (x *exchange) preferredBackend() *builtBackend {
	if x.affinity == 0 || !x.keepsAffinity() {
		return nil
	}
	return x.pickMatching(func(b *builtBackend) bool {
		return balance.Hash(b.Address()) == x.affinity && !b.endpoint.reachability.isAvoided()
	})
}

// discard is an internalClient that discards the response. Others embed it.
type discard struct{}

func (discard) started(*exchange)                    {}
func (discard) ended(*exchange)                      {}
func (discard) hasClient() bool                      { return false }
func (discard) sendInterim(int, Header)              {}
func (discard) sendHead(*Response, bool)             {}
func (discard) sendBody([]byte, bool)                {}
func (discard) sendTrailers(Header)                  {}
func (discard) canSendFile(int) bool                 { return false }
func (discard) sendFile(int, int64, int) (int, bool) { return 0, false }
func (discard) pauseBody()                           {}
func (discard) resumeBody()                          {}
func (discard) buffered() int                        { return 0 }
func (discard) room() int                            { return largeRead }
func (discard) servedBefore() bool                   { return false }
func (discard) countAsReset()                        {}
func (discard) abort(*Error)                         {}
func (discard) refuseStream() bool                   { return false }
func (discard) requireHTTP1() bool                   { return false }
func (discard) done()                                {}
