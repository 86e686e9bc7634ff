package engine

import (
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

// A fenced backend gets no requests, not even from an older view, and loses its connections. Two kinds of backend are
// fenced: the standbys in a pool with "balance: first", and backends that are down according to a check with
// "down: close".

// fencedIn maps each backend that a view fences to the reason. The result includes removed backends. The caller holds
// mu.
func (en *Engine) fencedIn(v *View) map[terms.BackendID]lb.Reason {
	fences := func(p *Pool) bool { return p != nil && (p.Config.OneAtATime() || p.Config.Check.ClosesDown()) }
	if !slices.ContainsFunc(v.Pools, fences) {
		return nil
	}
	fenced := map[terms.BackendID]lb.Reason{}
	for id, l := range en.Loads {
		p := v.ByName[id.Pool]
		if !fences(p) {
			continue
		}
		switch c := &v.PoolViews[p.Index]; {
		case en.state.Health[id] == terms.Down && p.Config.Check.ClosesDown() && !c.ignoresHealth:
			fenced[id] = lb.BackendDown
		case p.Config.OneAtATime() && (len(c.Backends) == 0 || c.Backends[0].Load != l):
			fenced[id] = lb.BackendStandby
		}
	}
	return fenced
}

// storeAndFence makes v the current view and updates the fences. The order matters: first lift the old fences, then
// store v, then set the new fences. This way, the current view never offers a fenced backend. The caller holds mu.
func (en *Engine) storeAndFence(v *View) {
	before, fenced, busy := en.fenced, en.fencedIn(v), false
	en.fenced, v.fenced = fenced, fenced
	for id := range before {
		if l := en.Loads[id]; l != nil && en.removed[id] == nil {
			l.drained.Store(en.isDrained(id))
		}
	}
	en.View.Store(v)
	for id, l := range en.removed {
		if en.kept[id] == 0 || v.ending[id].EndsRequests() {
			delete(en.kept, id)
			l.drained.Store(true)
		}
	}
	for id := range fenced {
		l := en.Loads[id]
		l.drained.Store(true)
		busy = busy || l.Active.Load()+l.Pending.Load() > 0
	}
	if busy {
		en.onEachThread(func(t *Thread) { t.closeFenced(fenced) })
	}
}

// closeFenced ends the requests and TCP connections at fenced backends. Those that are still queued or connecting move
// to another backend instead.
//
// There is an exception for a backend that has merely become a standby. It may finish the requests that it has received
// in full, because aborting them would not undo their effects.
func (t *Thread) closeFenced(fenced map[terms.BackendID]lb.Reason) {
	isFenced := func(b *Backend) bool { return b != nil && b.Load.drained.Load() && fenced[b.ID()] != "" }
	for i := len(t.Active) - 1; i >= 0; i-- {
		if i >= len(t.Active) || !isFenced(t.Active[i].Backend) {
			continue
		}
		x := t.Active[i]
		switch reason := fenced[x.Backend.ID()]; {
		case x.IsInQueue():
			x.Reselect()
		case x.Upstream == nil:
		case x.wait == waitConnection:
			x.Reselect()
		case reason == lb.BackendDown && x.retryElsewhere():
		case reason == lb.BackendDown || x.response.isTunnel() || !x.requestHeadSent || !x.body.isComplete() ||
			x.Session.Request.Upgrade != "":
			if reason == lb.BackendStandby && x.Traffic() == Request {
				x.Backend.Load.aborted.Add(1)
				x.Backend.Load.unfinished.Add(1) // the switch may be the effect of a drain
			}
			x.failAttempt(&l7.Error{Status: 502, Reason: reason, Sent: x.requestHeadSent})
		}
	}
	for d := range t.Dials {
		if b := d.Target(); isFenced(b) {
			d.Fence(fenced[b.ID()])
		}
	}
}
