package engine

import (
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
)

// failureLatency is the minimum latency of a failed attempt. A backend that refuses
// connections at once must not appear to be fast.
const failureLatency = time.Second

// checkStatusStep is the resolution of LastCheckStatus, whose cache line each request reads.
const checkStatusStep = 20 * time.Millisecond

// observeResponse records the response's head in the statistics of the backend.
func (x *Exchange) observeResponse(res *l7.Response) {
	b := x.Backend
	b.Endpoint.Reachability.Responded()
	x.Thread.Backends.Response(&b.Load.Backend, b.Load.number, x.respondedAt-x.attemptedAt)
	b.observeLatency(x.respondedAt, x.respondedAt-x.attemptedAt)
	failed := res.Status >= 500 || b.Pool.Config.Protocol == config.GRPC && res.Header.Get("grpc-status") == "14"
	if failed {
		b.Load.failed()
	}
	if len(b.Pool.checkStatuses) > 0 && b.Pool.checkStatuses.Contains(res.Status) {
		if last := time.Duration(b.Load.LastCheckStatus.Load()); last == 0 || x.respondedAt-last > checkStatusStep {
			b.Load.LastCheckStatus.Store(int64(x.respondedAt))
		}
	}
	b.observeOutcome(x.Thread, failed)
}

// observeFailure records an attempt without a complete response, unless client or proxy
// caused the error.
func (x *Exchange) observeFailure(e *l7.Error) {
	if e.Source != l7.FromUpstream {
		return
	}
	b, now := x.Backend, x.Thread.Loop.Now()
	b.observeLatency(now, max(now-x.attemptedAt, failureLatency))
	b.observeOutcome(x.Thread, true)
}

// observeAbandoned records an attempt that is aborted before the response. Otherwise the
// latency of a backend that hangs would decay, and the balancer would prefer it.
func (x *Exchange) observeAbandoned() {
	if b := x.Backend; b != nil && b.Pool.needsLatency && x.requestHeadSent && x.RequestComplete && x.Session.Response == nil {
		now := x.Thread.Loop.Now()
		b.Load.Latency.ObserveAtLeast(now, now-x.attemptedAt)
	}
}

// observeLatency records a latency if the balancer of the pool uses it.
func (b *Backend) observeLatency(now, took time.Duration) {
	if b.Pool.needsLatency {
		b.Load.Latency.Observe(now, took)
	}
}

// observeOutcome counts failures in a row. When the limit of the pool is reached, it
// starts an outlier detection. A healthy backend costs one atomic read.
func (b *Backend) observeOutcome(t *Thread, failed bool) {
	limit := b.Pool.maxFailures
	switch {
	case limit == 0:
	case !failed:
		b.Load.FailureStreak.Reset()
	case b.Load.FailureStreak.Add() == limit:
		go t.Engine.detectOutliers(b.ID().Pool) // once per series of failures, and not on the loop, because it takes a lock
	}
}

// detectOutliers ejects the failing backends of a pool, and ends ejections whose time is
// over.
func (en *Engine) detectOutliers(pool string) {
	en.Mu.Lock()
	defer en.Mu.Unlock()
	now := time.Now()
	ejected, restored := en.Outliers.Update(pool, now, func(id lb.BackendID) *FailureStreak { return &en.Loads[id].FailureStreak })
	for _, id := range ejected {
		en.Threads[0].Tally.Event("lbd_ejections_total", "pool", pool, "reason", string(lb.Outlier))
		en.Log.Warn("backend ejected", "backend", id.String(), "reason", lb.Outlier)
	}
	for _, id := range restored {
		en.SlowStarts[id] = now
		en.Log.Info("backend is no longer ejected", "backend", id.String())
	}
	if len(ejected)+len(restored) > 0 {
		en.switchView()
	}
}
