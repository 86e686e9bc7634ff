package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"
	"weak"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// MaxBlocking is the default of l7.Filter.MaxBlocking. Beyond this limit, only clients with few running phases may start
// more; see fairshare.Counter.
const MaxBlocking = 256

// blockingGrace is how long a phase may take to return after its context has timed out. A phase that begins after the
// request's deadline, to edit the error response, gets the same time.
const blockingGrace = time.Second

// callBlocking is like call, but runs the phase on a goroutine, which sees only a boundary. Meanwhile the exchange is
// suspended. then gets the results on the loop, unless the client has left or the phase has timed out. If the client has
// used up its share of MaxBlocking, then gets an error at once.
//
// A Log phase is never skipped, because it may have to release something that the Request phase acquired. It has no
// timeout either, so that the limit on requests bounds the number of Log phases.
func (x *Exchange) callBlocking(f *Filter, c phaseCall, then func(*phaseCall)) {
	p := &blockedPhase{filter: f, call: c, then: then, owner: stock.Of(&x.Session).ShareOwner()}
	w := Wait{For: "filter", Ended: p.ended}
	switch {
	case c.phase == phaseLog:
		f.blocking.Add(p.owner)
	case f.blocking.Acquire(p.owner, cmp.Or(f.MaxBlocking, MaxBlocking)):
		w.Limit, w.Expired = x.blockingTimeout(), p.timedOut
	default:
		p.call.err = &l7.Error{Status: 503, Reason: lb.Overload, Err: fmt.Errorf("filter %s: %w", f.Name, errManyBlocking)}
		then(&p.call)
		return
	}
	if f.Borrows {
		p.boundary = x.newBoundary()
		stock.CopyLocals(&p.boundary.session, &x.Session)
	} else {
		p.boundary = x.programBoundary()
	}
	facts := x.factsFor(f, &c, p.boundary)
	facts.ctx, p.cancel = context.WithTimeout(context.Background(), x.Timeout.Request)
	facts.mayWaitForPool, w.Hurry = x.Session.Attempt == 0, p.cancel
	p.ticket = x.Suspend(w)
	p.own = p.boundary.copyIn(&x.Session, facts, &c)
	go p.own.runAndPost(x.Thread, f, &p.boundary.session, x.timesPhases, p.returned)
}

func (x *Exchange) blockingTimeout() time.Duration {
	switch limit := x.Timeout.Request + blockingGrace; {
	case x.Deadline == 0:
		return limit
	case x.pastDeadline():
		return blockingGrace
	default:
		return min(limit, x.Deadline-x.Thread.Loop.Now())
	}
}

var errGoexit = errors.New("it has called runtime.Goexit")

// runAndPost is the goroutine of a Blocking phase. It posts done to the loop however the phase ends.
func (c *phaseCall) runAndPost(t *Thread, f *Filter, s *l7.Session, isTimed bool, done func()) {
	err := errGoexit
	defer func() {
		c.err = err
		t.Loop.Post(done)
	}()
	c.run(t, f, s, isTimed)
	err = c.err
}

// blockedPhase is the loop's record of a phase that runs on a goroutine.
type blockedPhase struct {
	filter   *Filter
	owner    fairshare.Client
	boundary *boundary
	own      phaseCall // belongs to the goroutine, like the boundary's session
	call     phaseCall
	then     func(*phaseCall)
	cancel   context.CancelFunc
	ticket   Ticket
	overdue  *overdueRequest // not nil after a timeout
}

// returned runs on the loop after the goroutine has ended.
func (p *blockedPhase) returned() {
	p.ticket.Resume(func(*Exchange) { p.then(&p.call) })
	if p.overdue != nil {
		p.overdue.Release()
	}
}

// ended takes the phase's edits, or leaves its goroutine behind with only the memory that overdueRequest charges.
func (p *blockedPhase) ended(x *Exchange, outcome string) {
	p.cancel()
	if outcome != OutcomeServed {
		p.overdue, p.call, p.then = x.leaveBehind(p), phaseCall{phase: p.call.phase, index: p.call.index}, nil
		return
	}
	before := x.targets()
	p.filter.blocking.Release(p.owner)
	x.copyBack(p.boundary, p.filter, &p.own, &p.call)
	x.checkCall(p.filter, &p.call, before)
}

func (p *blockedPhase) timedOut(x *Exchange) {
	e := p.timeoutError(x)
	if !x.response.hasBegun() {
		x.turnaround = min(x.turnaround, p.call.index)
	}
	x.chargeShortDeadline()
	x.endAttempt(e) // the backend is not to blame
	x.Fail(e)
}

func (p *blockedPhase) timeoutError(x *Exchange) *l7.Error {
	key, after := "timeout.request", x.Timeout.Request
	if x.pastDeadline() {
		key, after = "timeout.total", x.Deadline-x.StartedAt
		if after < x.Timeout.Total {
			key = "the request's own deadline"
		}
	}
	what := fmt.Sprintf("the %s phase of filter %s", phases[p.call.phase].name, p.filter.Name)
	return &l7.Error{Status: 504, Reason: lb.FilterError, Sent: x.requestSentAt > 0, Err: TimeoutError(what, key, after)}
}

// blockingKey identifies a count of Blocking phases. Unlike filterKey it omits the settings, so that phases which hang
// still count after a reload has rebuilt their filter.
type blockingKey struct {
	match string // see filterKey; empty for a stock filter, which has one count for all routes
	name  string
	nth   int // tells a route's filters of one name apart, such as two that the same function has built
}

// addBlockingCounters sets the counter of each Blocking filter of one route or listener.
func (en *Engine) addBlockingCounters(specs []config.FilterSpec, filters []Filter, match string) {
	seen := map[string]int{}
	for i := range filters {
		f := &filters[i]
		if !f.Blocking {
			continue
		}
		key := blockingKey{name: specs[i].Name}
		if !f.Borrows {
			key.match, key.nth = match, seen[key.name]
			seen[key.name]++
		}
		f.blocking = en.blockingCounter(key)
	}
}

// blockingCounter returns the counter for a key. It exists as long as any filter refers to it.
func (en *Engine) blockingCounter(key blockingKey) *fairshare.Counter {
	for {
		fresh := new(fairshare.Counter)
		entry, existed := en.blocking.LoadOrStore(key, weak.Make(fresh))
		if !existed {
			runtime.AddCleanup(fresh, func(all *sync.Map) { all.CompareAndDelete(key, entry) }, en.blocking)
			return fresh
		}
		if n := entry.(weak.Pointer[fairshare.Counter]).Value(); n != nil {
			return n
		}
		en.blocking.CompareAndDelete(key, entry)
	}
}

// BlockingPhases returns the counter behind the filter's MaxBlocking, or nil if the filter is not Blocking.
func (f *Filter) BlockingPhases() *fairshare.Counter { return f.blocking }
