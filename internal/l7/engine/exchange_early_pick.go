package engine

import (
	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

// A Pick phase before the cache decides whose content the request gets, such as a tenant's. So it runs before the
// lookup, and its backend becomes a part of the key. A fetch for that key must then use no other backend.

// earlyPick is the result of the Pick phases before the cache.
type earlyPick struct {
	backend *l7.Backend // a copy that never changes; nil if no filter has chosen one
	ran     int         // how many Pick phases have run
}

// PickedBackend returns the backend that a filter before the cache has chosen, or nil. It stays valid after the request.
func (x *Exchange) PickedBackend() *l7.Backend { return x.chosen().early.backend }

// picksBefore reports whether a Pick phase before filter i has yet to run.
func (x *Exchange) picksBefore(i int) bool {
	early := x.chosen().early
	return early.ran < len(x.chain.pick) && x.chain.pick[early.ran] < i && early.backend == nil
}

// pickEarly runs the next Pick phase, and then continues the Request phases at step k.
func (x *Exchange) pickEarly(k int) {
	i := x.chain.pick[x.chosen().early.ran]
	f := &x.chain.Filters[i]
	if x.ChoosePool() == nil {
		x.afterRequestPhase(x.currentFilter, nil, &l7.Error{Status: 503, Reason: lb.NoHealthyBackend})
		return
	}
	x.Session.Attempt = 1
	c := phaseCall{phase: phasePick, index: i}
	if f.Blocking {
		x.callBlocking(f, c, func(c *phaseCall) { x.afterEarlyPick(k, c) })
		return
	}
	x.call(&c)
	x.afterEarlyPick(k, &c)
}

func (x *Exchange) afterEarlyPick(k int, c *phaseCall) {
	x.Session.Attempt = 0
	x.choose().early.ran++
	if c.err != nil {
		x.afterRequestPhase(x.currentFilter, nil, x.chain.filterError(c.index, c.err))
		return
	}
	if c.backend != nil {
		x.choose().early.backend = new(*c.backend)
	}
	x.requestPhases(k)
}

// pick selects the backend of an attempt. It runs no Pick phase twice for the first one.
func (x *Exchange) pick() {
	switch {
	case x.Session.Attempt > 1 && x.kind != KindFetch:
		x.pickPhases(0)
	case x.PickedBackend() != nil:
		x.pickedByFilter = x.kind != KindFetch
		x.followPick(x.PickedBackend())
	default:
		x.pickPhases(x.chosen().early.ran)
	}
}
