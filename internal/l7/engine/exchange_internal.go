package engine

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/challenge"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// Kind says where a request came from. Access logging, canaries, session cookies and fields such as X-Forwarded-For
// apply only to some kinds.
type Kind uint8

// The kinds of request. KindMirror and those after it are created by the proxy itself; see Thread.Start.
const (
	KindClient     Kind = iota
	KindPeer            // from another node, which has applied the filters and writes the log line
	KindMirror          // a copy whose response is discarded
	KindSubrequest      // sent by a filter
	KindFetch           // sent by a responder, which may share the response among several clients
	KindPeerCall        // a message to another node
	KindPoolCall        // sent by a program's handler
)

// Internal describes a request that the proxy itself makes.
type Internal struct {
	Kind    Kind
	Request *l7.Request // must stay valid until the exchange is done
	Parsed  []byte      // see Exchange.CheckedRequest
	Route   *Route      // supplies the timeouts and the retry policy
	Pool    *Pool
	// Backend, if set, is where the request goes. The proxy then makes a single attempt and runs no filters. If Backend
	// is nil, the balancer selects one.
	Backend  *Backend
	Picked   *l7.Backend   // for a fetch, the parent's PickedBackend
	Affinity uint64        // balance.Hash of a preferred backend's address, or 0
	Filters  *Chain        // may be nil
	Parent   Parent        // zero if no request caused this one
	Mirror   *MirrorCopy   // taken from the parent, or nil
	Deadline time.Duration // loop time
	// HasFallback is set if the caller can serve a stale response when this request fails. The request then does not
	// wait for a restarting backend to come back.
	HasFallback bool
	// IsGuarded is Folder.HasGuardedNames of a fetch's parent. The fetch then fails with ErrNeedsClient, unless the
	// folder knows that it has no file to send.
	IsGuarded bool

	timeout  *config.RouteTimeout // overrides the route's timeouts; may be nil
	body     []byte
	trailers l7.Header
}

// Parent holds what an internal request needs to know about the request that caused it. A Parent stays valid after the
// causing request has ended.
type Parent struct {
	view      *View
	poolsFrom *View
	trace     telemetry.TraceContext
	client    netip.Addr
	pass      challenge.Pass
}

// AsParent returns the request's configuration, trace span and client, for use by an internal request.
func (x *Exchange) AsParent() Parent {
	return Parent{x.View, x.poolsFrom, x.trace.context(), x.Session.Client(), x.visit.shownPass()}
}

// Pass returns the pass of the client that caused the request.
func (p Parent) Pass() challenge.Pass { return p.pass }

// InternalClient is the downstream of an internal request.
type InternalClient interface {
	Downstream
	// Started is called before any other method. The exchange is valid until Done.
	Started(*Exchange)
	// Ended is called just before Done, at the point where a client request would be logged.
	Ended(*Exchange)
	// HasClient reports whether the response goes to a client as it arrives.
	HasClient() bool
}

// origin is the part of an Exchange that says for whom the proxy has made the request.
type origin struct {
	InternalClient            // the Downstream
	causedBy       netip.Addr // the client whose request caused this one
	affinity       uint64     // see Internal.Affinity
	hasFallback    bool       // see Internal.HasFallback
}

// client returns the client whose request caused this one. The result may be invalid.
func (o *origin) client() netip.Addr {
	if o == nil {
		return netip.Addr{}
	}
	return o.causedBy
}

func (o *origin) mayFallBack() bool { return o != nil && o.hasFallback }

// Reset clears the origin for reuse.
func (o *origin) Reset() { *o = origin{} }

// Start begins a request that the proxy itself makes. All internal requests start here. The request can fail at once,
// so d may receive all its calls, including Done, before Start returns.
func (t *Thread) Start(d InternalClient, r *Internal) {
	x := t.NewExchange(d)
	x.register(r.Request, cmp.Or(r.Parent.view, t.Engine.View.Load()))
	x.joinTrace(r.Parent.trace)
	x.setRoute(r.Route)
	if r.timeout != nil {
		x.Timeout = *r.timeout
	}
	x.SetPool(r.Pool)
	*t.spare.origins.Fill(&x.internal) = origin{InternalClient: d, causedBy: r.Parent.client, affinity: r.Affinity, hasFallback: r.HasFallback}
	x.kind, x.Deadline, x.Parsed, x.PendingMirror = r.Kind, r.Deadline, r.Parsed, r.Mirror
	x.folder.guarded = r.IsGuarded
	x.UsePass(r.Parent.pass)
	if r.Picked != nil {
		x.choose().early.backend = r.Picked
	}
	if r.Kind == KindFetch {
		x.poolsFrom = cmp.Or(r.Parent.poolsFrom, x.View)
	}
	x.body.ended, x.body.trailers = true, r.trailers
	if len(r.body) > 0 {
		x.body.data, x.BytesIn = t.Loop.Append(nil, r.body), int64(len(r.body))
	}
	d.Started(x)
	switch {
	case r.Pool == nil: // a filter asked for a pool that has since been removed from the configuration
		x.Fail(&l7.Error{Status: 503, Reason: lb.NoHealthyBackend})
	case r.Backend != nil:
		x.Session.Attempt = 1
		x.connect(r.Backend)
	case r.Filters != nil:
		x.useChain(r.Filters)
		x.requestPhases(0)
	default:
		x.bufferOrDispatch(r.Pool)
	}
}

// preferredBackend returns the backend that Internal.Affinity names, or nil if the balancer selects one.
func (x *Exchange) preferredBackend() *Backend {
	if x.internal == nil || x.internal.affinity == 0 || !x.history.keepsAffinity() {
		return nil
	}
	return x.pickMatching(func(b *Backend) bool {
		return balance.Hash(b.Address) == x.internal.affinity && !b.Endpoint.Reachability.IsAvoided()
	})
}

// Discard is an InternalClient that discards the response. Other implementations embed it for its empty methods.
type Discard struct{}

func (Discard) Started(*Exchange)                    {}
func (Discard) Ended(*Exchange)                      {}
func (Discard) HasClient() bool                      { return false }
func (Discard) SendInterim(int, l7.Header)           {}
func (Discard) SendHead(*l7.Response, bool)          {}
func (Discard) SendBody([]byte, bool)                {}
func (Discard) SendTrailers(l7.Header)               {}
func (Discard) CanSendFile(int) bool                 { return false }
func (Discard) SendFile(int, int64, int) (int, bool) { return 0, false }
func (Discard) PauseBody()                           {}
func (Discard) ResumeBody()                          {}
func (Discard) Buffered() int                        { return 0 }
func (Discard) Room() int                            { return LargeRead }
func (Discard) ServedBefore() bool                   { return false }
func (Discard) CountAsReset()                        {}
func (Discard) Abort(*l7.Error)                      {}
func (Discard) RefuseStream() bool                   { return false }
func (Discard) RequireHTTP1() bool                   { return false }
func (Discard) Done()                                {}
