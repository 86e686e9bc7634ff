package l7

import (
	"github.com/cirque-lb/lb/internal/state"
)

// A request keeps the health state and the operator overrides that it began with, and may
// select a backend much later: after a filter that blocks, or for a retry. After a drain no
// request may do that, because the operator is about to stop the backend. So load.drained
// applies to all requests, whatever their view. It is read after a request is counted in
// load.active. So if SetState has returned and the count is 0, the backend gets no further
// request.

// markDrained updates load.drained, except in some pools. Call it before the new view is stored,
// because that view may select a backend that was drained until now. The caller holds mu.
func (p *Proxy) markDrained(s *state.State, except map[string]bool) {
	for id, l := range p.loads {
		if except[id.Pool] {
			continue
		}
		a := s.Admin[id]
		drained := endsSessions(a)
		if p.snapshot == nil || !p.snapshot.hasSessions(id.Pool) {
			drained = a.Drain || a.Disable || a.Weight != nil && *a.Weight <= 0
		}
		l.drained.Store(drained)
	}
}

// pickUndrained selects a backend with the pool's balancer; nil: there is none.
func (x *exchange) pickUndrained() *builtBackend {
	for range maxScanned {
		b := x.view.pick(x.thread, x.pool(), x, &x.triedCandidates)
		if b == nil || !b.load.drained.Load() {
			return b
		}
		x.useState(x.thread.proxy.view.Load())
	}
	return nil
}

// useState replaces the health state and the operator overrides, unless the configuration
// has changed.
func (x *exchange) useState(current *view) {
	if current != x.view && current.Snapshot == x.view.Snapshot {
		x.view, x.triedCandidates = current, x.triedCandidates[:0]
	}
}

// useState is the same for a proxied connection.
func (p *tcpProxy) useState(current *view) {
	if current != p.view && current.Snapshot == p.view.Snapshot {
		p.view, p.tried = current, p.tried[:0]
	}
}
