package engine

import (
	"cmp"
	"context"
	"crypto/tls"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/geoip"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// filterView is an Exchange as seen by stock filters through its Session. Its methods are documented on l7.Session.
type filterView Exchange

func (x *Exchange) setRoute(r *Route) {
	x.Route, x.Session.Route, x.Timeout = r, &r.Route.Route, r.Config.Timeout
	stock.Of(&x.Session).Route = &r.Route
}

// SetPool sets the request's pool, including Session.Pool, which filters see. p may be nil.
func (x *Exchange) SetPool(p *Pool) {
	x.lastPool, x.Session.Pool = p, nil
	if p != nil {
		x.Session.Pool = &p.Pool
	}
}

func (x *Exchange) setBackend(b *Backend) {
	x.Backend, x.Session.Backend = b, nil
	if b != nil {
		x.Session.Backend = &b.Backend
	}
}

// Pool returns the request's current pool, or nil if it has none. If a filter has changed Session.Pool, the result
// reflects that.
func (x *Exchange) Pool() *Pool {
	if p := x.lastPool; p != nil && x.Session.Pool == &p.Pool {
		return p
	}
	return cmp.Or(x.View.poolOf(x.Session.Pool), x.poolsFrom.poolOf(x.Session.Pool))
}

// poolOf returns this snapshot's pool with the same name as p, or nil if there is none. p is a pool that a filter
// selected.
func (s *Snapshot) poolOf(p *l7.Pool) *Pool {
	if p == nil {
		return nil
	}
	return s.ByName[p.Name]
}

func (x *filterView) Context() context.Context { return context.Background() }

func (x *filterView) ClientNetwork(a netip.Addr) netip.Addr { return x.View.ClientNetwork(a) }

func (x *filterView) NodeName() string { return x.View.Config.Node.Name }

func (x *filterView) GeoIP() *geoip.DB { return x.View.geoIP }

func (x *filterView) HasDefaultBody() bool {
	if !x.generated {
		return x.folder.failed
	}
	respond := x.Route.Config.Respond
	return x.GeneratedError || respond != nil && !respond.HasBody() && x.turnaround == len(x.chain.Filters)
}

func (x *filterView) DiscardBody() {
	(*Exchange)(x).abortAttempt()
	x.Thread.Loop.Disarm(&x.Timer)
	x.generated, x.responseComplete, x.turnaround = true, true, x.currentFilter
}

func (x *filterView) FromBackend() bool { return !x.generated }

func (x *filterView) PoolNamed(name string) *l7.Pool {
	return (*Exchange)(x).knownPools().poolNamed(name)
}

func (x *filterView) ConfigOf(pool *l7.Pool) *config.Pool {
	if p := cmp.Or(x.poolsFrom.poolOf(pool), x.View.poolOf(pool)); p != nil {
		return p.Config
	}
	return nil
}

func (x *filterView) Count(filter, event string) {
	x.Thread.Tally.FilterEvent(filter, event)
}

func (x *filterView) LogField(name, text string) bool {
	return (*Exchange)(x).choose().logFields.Set(name, text)
}

func (x *filterView) TLS() *tls.ConnectionState {
	if d, ok := x.Downstream.(interface{ TLS() *tls.ConnectionState }); ok {
		return d.TLS()
	}
	return nil
}

func (x *filterView) Result() l7.Result {
	if !x.Finished {
		return l7.Result{}
	}
	o := (*Exchange)(x).describe(new(telemetry.Record), x.Thread.Loop.Clock())
	(*Exchange)(x).describeAttempts(o)
	return o.Result()
}

func (x *filterView) SetTimeout(d time.Duration) {
	x.Timeout.Request, x.Timeout.DefaultRequest = min(d, x.Timeout.Total), false
	if x.Timeout.Attempt >= x.Timeout.Request {
		x.Timeout.Attempt = 0
	}
}

func (x *filterView) SetHashKey(key string) { (*Exchange)(x).setHash(balance.Hash(key)) }

func (x *filterView) Backends(pool *l7.Pool, yield func(*l7.Backend, int) bool) {
	(*Exchange)(x).knownPools().eachUsable(pool, x.history.tried, yield)
}

func (x *filterView) KeepPrivate() { x.private = true }

func (x *filterView) Mirror(pool *l7.Pool) {
	if p := x.View.poolOf(pool); p != nil {
		x.PendingMirror = &MirrorCopy{pool: p}
	}
}

// SkipBody implements Session.SkipBody for the filter that is running. It works only for a route's first 64 filters,
// because the choice is stored in a uint64. Later filters receive every body.
func (x *filterView) SkipBody() {
	if x.Session.Response == nil {
		(*Exchange)(x).choose().skipRequestBody |= 1 << x.currentFilter
	} else {
		(*Exchange)(x).choose().skipResponseBody |= 1 << x.currentFilter
	}
}
