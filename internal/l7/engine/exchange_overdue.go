package engine

import (
	"cmp"
	"context"
	"iter"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
)

// overdueRequest is what remains of a request after a Blocking phase has timed out. The exchange ends as usual, and frees
// its connections and permits. Only the program's Log phases wait for the goroutine, because they need the same Locals.
// Until they have run, the phase counts in MaxBlocking and in its client's memory.
type overdueRequest struct {
	thread  *Thread
	filters []Filter
	phases  []*blockedPhase // more than one if a phase for the error response has timed out too
	holders int             // the goroutines that still run, and the exchange until it ends

	boundary *boundary     // has the program's Locals; nil if only stock filters have timed out
	logs     []int         // the filters whose Log phases have yet to run
	final    *boundary     // the state in which the request has ended; no filter gets this copy
	logCall  phaseCall     // the arguments that belong to final
	timeout  time.Duration // for the context of a Blocking Log phase
}

// leaveBehind gives up a phase and its boundary. Later phases get a new boundary.
func (x *Exchange) leaveBehind(p *blockedPhase) *overdueRequest {
	if x.overdue == nil {
		x.overdue = &overdueRequest{thread: x.Thread, filters: x.chain.Filters, holders: 1, timeout: x.Timeout.Request}
		x.Attach(x.overdue)
		if x.Thread.overdue == nil {
			x.Thread.overdue = map[*overdueRequest]struct{}{}
		}
		x.Thread.overdue[x.overdue] = struct{}{}
	}
	o := x.overdue
	o.phases = append(o.phases, p)
	o.holders++
	if p.boundary == x.boundary {
		o.boundary, x.boundary = cmp.Or(o.boundary, x.boundary), nil
	}
	return o
}

// postponeLog queues a Log phase if it has to wait for an overdue phase, and reports whether it did.
func (x *Exchange) postponeLog(f *Filter, c *phaseCall) bool {
	o := x.overdue
	if o == nil || o.boundary == nil || f.Borrows {
		return false
	}
	if o.final == nil {
		o.final = new(boundary)
		o.logCall = o.final.copyIn(&x.Session, x.factsFor(f, c, o.final), c)
	}
	o.logs = append(o.logs, c.index)
	return true
}

// Release is called once for each holder. The last call starts the Log phases.
func (o *overdueRequest) Release() {
	o.holders--
	if o.holders == 0 {
		o.logPhases()
	}
}

// logPhases runs the remaining Log phases, and then forgets the request.
func (o *overdueRequest) logPhases() {
	for len(o.logs) > 0 {
		f, facts := &o.filters[o.logs[0]], o.final.methods.known()
		o.logCall.index, o.logs = o.logs[0], o.logs[1:]
		if f.Blocking {
			ctx, cancel := context.WithTimeout(context.Background(), o.timeout)
			facts.ctx = ctx
			own := o.boundary.copyIn(&o.final.session, facts, &o.logCall)
			go own.runAndPost(o.thread, f, &o.boundary.session, false, func() { cancel(); o.logPhases() })
			return
		}
		own := o.boundary.copyIn(&o.final.session, facts, &o.logCall)
		own.run(o.thread, f, &o.boundary.session, false)
	}
	for _, p := range o.phases {
		p.filter.blocking.Release(p.owner)
	}
	delete(o.thread.overdue, o)
}

func (o *overdueRequest) addMemory(bytes map[fairshare.Client]int64) {
	n := o.final.memory()
	for _, p := range o.phases {
		n += RequestBytes + p.boundary.memory()
	}
	if owner := o.phases[0].owner; owner.Network.IsValid() {
		bytes[owner] += int64(n)
	}
}

// FiltersInUse yields the filters of each request that is in progress, or has ended while one of its phases still runs.
func (t *Thread) FiltersInUse() iter.Seq[[]Filter] {
	return func(yield func([]Filter) bool) {
		for _, x := range t.Active {
			if !yield(x.chain.Filters) {
				return
			}
		}
		for o := range t.overdue {
			if !yield(o.filters) {
				return
			}
		}
	}
}
