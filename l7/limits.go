package l7

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/quota"
)

// limiter applies the limits of filters with the function Rate to all nodes together.
type limiter struct {
	rateWait     time.Duration // see defaultRateWait
	ownerSilence time.Duration // see defaultOwnerSilence

	table    *quota.Table
	peers    *peerChannel
	threads  []*limitThread
	leases   grantedLeases
	draining atomic.Bool
}

// limitThread is the state of a limiter in one thread.
type limitThread struct {
	*thread
	limiter     *limiter
	rateBatches []*rateBatch        // to be sent at the end of this turn
	rateChecks  int                 // requests that wait for the owners of their keys
	leases      map[*lease]struct{} // of the requests in progress
}

// newLimiter adds a limiter to an engine that does not run yet.
func newLimiter(en *engine, channel *peerChannel) *limiter {
	l := &limiter{rateWait: defaultRateWait, ownerSilence: defaultOwnerSilence, table: en.limits, peers: channel}
	for _, t := range en.threads {
		own := &limitThread{thread: t, limiter: l, leases: map[*lease]struct{}{}}
		l.threads = append(l.threads, own)
		t.onSweep(own.renewLeases)
	}
	channel.handle(methodCount, l.countForNode)
	channel.handle(methodLease, l.countForNode)

	return l
}

// run ends the leases of dead nodes until ctx ends.
func (l *limiter) run(ctx context.Context) {
	tick := time.NewTicker(sweepEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			l.expireLeases()
		}
	}
}

// drain ends the leases of other nodes, because the next worker gets their renewals.
func (l *limiter) drain() {
	l.draining.Store(true)
	l.expireLeases()
}

func (l *limiter) expireLeases() {
	l.leases.expire(l.table, l.threads[0].loop.Clock(), l.draining.Load())
}

// buildStage returns the stage for a filter with the function Rate, and nil for others.
func (l *limiter) buildStage(_ *config.Config, _ *config.Route, filters []builtFilter, at int, _ *secretReader) (stage, error) {
	if f := &filters[at]; f.Rate != nil && f.Subrequest == nil {
		return &rateStage{limiter: l, name: f.Name, rate: f.Rate}, nil
	}
	return nil, nil
}

// rateStage is the stage of a filter with the function Rate.
type rateStage struct {
	limiter *limiter
	name    string
	rate    func(*Session) Rate
}

// Request counts the request. It takes one that is above the limit or waits for another node.
func (s *rateStage) Request(x *exchange) (taken bool) {
	t := s.limiter.threads[x.thread.index]
	q := rateCheck{x: x, thread: t, filter: s.name}
	if err := x.call("Rate", func() error { q.rate = s.rate(&x.session); return q.rate.Err }); err != nil {
		x.fail(err)
		return true
	}
	q.findOwners(s.limiter.peers.nodes(), t.loop.Now())
	if q.rate.InFlight > 0 {
		q.lease = t.newLease(q.rate.Key)
		x.attach(q.lease)
	}
	wait, decided := q.take()
	switch {
	case !decided:
		waiting := q // q itself would escape to the heap for every request
		waiting.resume = x.suspend()
		t.askOwner(&waiting)
	case wait > 0:
		x.fail(rateError(wait))
	}
	return !decided || wait > 0
}

// Response takes no response.
func (s *rateStage) Response(*exchange) (taken bool) { return false }

func rateError(wait time.Duration) *Error {
	return &Error{Status: 429, Source: FromClient, Reason: lb.RateLimited, RetryAfter: wait}
}
