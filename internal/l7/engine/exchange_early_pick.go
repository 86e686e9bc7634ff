package engine

import (
	"strings"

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
func (x *Exchange) PickedBackend() *l7.Backend { return x.early.backend }

// picksBefore reports whether a Pick phase before filter i has yet to run.
func (x *Exchange) picksBefore(i int) bool {
	return x.early.ran < len(x.chain.pick) && x.chain.pick[x.early.ran] < i && x.early.backend == nil
}

// pickEarly runs the next Pick phase, and then continues the Request phases at step k.
func (x *Exchange) pickEarly(k int) {
	i := x.chain.pick[x.early.ran]
	f := &x.chain.Filters[i]
	if x.ChoosePool() == nil {
		x.afterRequestPhase(x.currentFilter, nil, &l7.Error{Status: 503, Reason: lb.NoHealthyBackend})
		return
	}
	var b *l7.Backend
	pick := func() (_ *l7.Response, err error) { b, err = x.callPick(f); return nil, err }
	then := func(_ *l7.Response, err error) {
		x.Session.Attempt = 0
		x.early.ran++
		if err != nil {
			x.afterRequestPhase(x.currentFilter, nil, x.filterError(i, err))
			return
		}
		if b != nil {
			own := *b
			own.Address, own.Socket, own.ServerName = strings.Clone(b.Address), strings.Clone(b.Socket), strings.Clone(b.ServerName)
			x.early.backend = &own
		}
		x.requestPhases(k)
	}
	x.Session.Attempt = 1
	if f.Blocking {
		x.offloadFilter(f, pick, then)
	} else {
		then(pick())
	}
}

// pick selects the backend of an attempt. It runs no Pick phase twice for the first one.
func (x *Exchange) pick() {
	switch {
	case x.Session.Attempt > 1 && x.kind != KindFetch:
		x.pickPhases(0)
	case x.early.backend != nil:
		x.pickedByFilter = x.kind != KindFetch
		x.followPick(x.early.backend)
	default:
		x.pickPhases(x.early.ran)
	}
}
