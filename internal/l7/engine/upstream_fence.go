package engine

import (
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

// A fenced backend gets no request, not even one with an older view, and loses its connections. That applies to all
// but one backend of a pool with balance: first, and to the backends that are down if the check has down: close.

// fencedIn returns the backends that a view fences, with the reason. They include removed ones. The caller holds mu.
func (en *Engine) fencedIn(v *View) map[lb.BackendID]lb.Reason {
	fences := func(p *Pool) bool { return p != nil && (p.Config.OneAtATime() || p.Config.Check.ClosesDown()) }
	if !slices.ContainsFunc(v.Pools, fences) {
		return nil
	}
	fenced := map[lb.BackendID]lb.Reason{}
	for id, l := range en.Loads {
		p := v.ByName[id.Pool]
		if !fences(p) {
			continue
		}
		switch c := &v.PoolViews[p.Index]; {
		case en.state.Health[id] == lb.Down && p.Config.Check.ClosesDown() && !c.ignoresHealth:
			fenced[id] = lb.BackendDown
		case p.Config.OneAtATime() && (len(c.Backends) == 0 || c.Backends[0].Load != l):
			fenced[id] = lb.BackendStandby
		}
	}
	return fenced
}

// storeAndFence makes v the current view. Fences end before that and begin afterwards, so that a request always finds
// the backends of the current view open. The caller holds mu.
func (en *Engine) storeAndFence(v *View) {
	before, fenced, busy := en.fenced, en.fencedIn(v), false
	en.fenced, v.fenced = fenced, fenced
	for id := range before {
		if l := en.Loads[id]; l != nil {
			l.drained.Store(en.isDrained(id))
		}
	}
	en.View.Store(v)
	for id := range fenced {
		l := en.Loads[id]
		l.drained.Store(true)
		busy = busy || l.Active.Load()+l.Pending.Load() > 0
	}
	if busy {
		en.onEachThread(func(t *Thread) { t.closeFenced(fenced) })
	}
}

// closeFenced ends the attempts and connections at fenced backends. Those that have sent nothing select another
// backend. A standby completes the requests that it has received, because an abort would not undo them.
func (t *Thread) closeFenced(fenced map[lb.BackendID]lb.Reason) {
	isFenced := func(b *Backend) bool { return b != nil && b.Load.drained.Load() && fenced[b.ID()] != "" }
	current := t.Engine.View.Load()
	for i := len(t.Active) - 1; i >= 0; i-- {
		if i >= len(t.Active) || !isFenced(t.Active[i].Backend) {
			continue
		}
		x := t.Active[i]
		switch reason := fenced[x.Backend.ID()]; {
		case x.QueueEntry.Queue != nil:
			x.Reselect(current)
		case x.Upstream == nil:
		case x.wait == waitConnection:
			x.Reselect(current)
		case reason == lb.BackendDown && x.retryElsewhere():
		case reason == lb.BackendDown || x.tunnel || !x.requestHeadSent || !x.RequestComplete || x.Session.Request.Upgrade != "":
			x.failAttempt(&l7.Error{Status: 502, Reason: reason, Sent: x.requestHeadSent})
		}
	}
	for d := range t.Dials {
		if b := d.Target(); isFenced(b) {
			d.Fence(current, fenced[b.ID()])
		}
	}
}
