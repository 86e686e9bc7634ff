package clusterlimit

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/peers"
	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Limiter enforces the limits of filters that have a Rate function, counting across all nodes.
type Limiter struct {
	RateWait     time.Duration // see DefaultRateWait
	OwnerSilence time.Duration // see defaultOwnerSilence

	table    *quota.Table
	peers    *peers.Channel
	threads  []*thread
	Leases   grantedLeases
	draining atomic.Bool
}

// thread is the state of a limiter in one thread.
type thread struct {
	*engine.Thread
	limiter     *Limiter
	rateBatches []*rateBatch        // to be sent at the end of this turn
	rateChecks  int                 // requests that wait for the owners of their keys
	leases      map[*lease]struct{} // leases held by requests in progress
}

// New adds a limiter to an engine that does not run yet.
func New(en *engine.Engine, channel *peers.Channel) *Limiter {
	l := &Limiter{RateWait: DefaultRateWait, OwnerSilence: defaultOwnerSilence, table: en.Limits, peers: channel}
	for _, t := range en.Threads {
		own := &thread{Thread: t, limiter: l, leases: map[*lease]struct{}{}}
		l.threads = append(l.threads, own)
		t.OnSweep(own.renewLeases)
		t.ResumeLease = own.resumeLease
	}
	channel.Handle(MethodCount, l.countForNode)
	channel.Handle(methodLease, l.countForNode)

	return l
}

// Run expires the leases that dead nodes no longer renew, until ctx is done.
func (l *Limiter) Run(ctx context.Context) {
	for pause := l.threads[0].Engine.NewPacer(); pause.Wait(ctx, engine.SweepEvery, false); {
		l.expireLeases()
	}
}

// Drain ends all leases that this worker has granted to other nodes. From now on, those nodes send their renewals to
// the worker that replaces this one.
func (l *Limiter) Drain() {
	l.draining.Store(true)
	l.expireLeases()
}

func (l *Limiter) expireLeases() {
	l.Leases.expire(l.table, l.threads[0].Loop.Clock(), l.draining.Load())
}

// BuildStage returns the stage that enforces the limit of filters[at] across the cluster. It returns nil if that
// filter's Rate field is nil, or if the filter has a Subrequest phase.
func (l *Limiter) BuildStage(_ *config.Config, _ *config.Route, filters []engine.Filter, at int, _ *certs.Files) (engine.Stage, error) {
	if f := &filters[at]; f.Rate != nil && f.Subrequest == nil {
		return &rateStage{limiter: l, name: f.Name, rate: f.Rate}, nil
	}
	return nil, nil
}

// rateStage enforces the limit that a filter's Rate field provides.
type rateStage struct {
	limiter *Limiter
	name    string
	rate    func(*l7.Session) stock.Rate
}

// Request counts the request. It returns true if the request is rejected, delayed or waiting for another node.
func (s *rateStage) Request(x *engine.Exchange) (taken bool) {
	t := s.limiter.threads[x.Thread.Index]
	q := rateCheck{x: x, thread: t, filter: s.name}
	if err := x.Call("Rate", func() error { q.rate = s.rate(&x.Session); return q.rate.Err }); err != nil {
		return q.enforce(err)
	}
	q.findOwners(s.limiter.peers.Nodes(), t.Loop.Now())
	if q.rate.InFlight > 0 {
		q.lease = t.newLease(q.rate.Key)
		x.Attach(q.lease)
	}
	wait, decided := q.take()
	if decided {
		return q.enforce(rateError(wait))
	}
	// Take the address of a copy. Taking the address of q would move q to the heap even for requests that do not wait.
	waiting := q
	waiting.ticket = x.Suspend(engine.Wait{For: "filter", Hurry: func() {}}) // a lease must not end before it is granted
	t.askOwner(&waiting)
	return true
}

// enforce applies the result, and reports whether the request was rejected or delayed. rejection may be nil.
func (q *rateCheck) enforce(rejection *l7.Error) (taken bool) {
	if rejection == nil {
		_ = q.rate.Enforce(&q.x.Session, q.filter, q.delay, nil) // cannot fail when no rejection is passed
		return q.x.BeginDelay()
	}
	if q.rate.Enforce(&q.x.Session, q.filter, 0, rejection) == nil {
		return false
	}
	q.x.Fail(rejection)
	return true
}

// Response does nothing.
func (s *rateStage) Response(*engine.Exchange) (taken bool) { return false }

// rateError returns a 429 error that tells the client how long to wait, or nil if the wait is 0.
func rateError(wait time.Duration) *l7.Error {
	if wait == 0 {
		return nil
	}
	return &l7.Error{Status: 429, Source: l7.FromClient, Reason: lb.RateLimited, RetryAfter: wait}
}
