package engine

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/balance"
)

// A backend can pass its health check and still fail real requests. So each worker counts the failures in a row, and
// ejects such a backend for a while (passive health checks). balance.Outliers decides for how long, and how many at most.

// outlierDetectors has the detectors of all pools. The zero value has none. Its user needs a lock.
type outlierDetectors struct {
	ejected map[lb.BackendID]*stats.Ejection // replaced, never changed
	byPool  map[string]*outlierDetector
}

type outlierDetector struct {
	balance.Outliers
	maxFailures int32
	timer       *time.Timer
}

// configure updates the detectors for a new configuration. Backends that remain keep their ejections. A timer calls
// due when a pool needs an Update.
func (d *outlierDetectors) configure(pools []*config.Pool, unchanged map[string]bool, due func(pool string)) {
	old := d.byPool
	d.byPool = map[string]*outlierDetector{}
	for _, pool := range pools {
		if pool.Outlier == nil {
			continue
		}
		name, one := pool.Name, old[pool.Name]
		if one == nil {
			one = &outlierDetector{timer: time.AfterFunc(time.Hour, func() { due(name) })}
			one.timer.Stop()
		}
		delete(old, name)
		if d.byPool[name] = one; !unchanged[name] {
			one.configure(pool)
		}
	}
	for _, removed := range old {
		removed.timer.Stop()
	}
	d.listEjected()
}

func (d *outlierDetector) configure(pool *config.Pool) {
	policy := pool.Outlier
	if int32(policy.Consecutive5xx) < d.maxFailures {
		d.timer.Reset(0) // a backend may have reached the lower limit already
	}
	d.maxFailures = int32(policy.Consecutive5xx)
	addresses := make([]string, 0, len(pool.Backends))
	for _, b := range pool.Backends {
		if !slices.Contains(pool.Names, b.Address) {
			addresses = append(addresses, b.Address)
		}
	}
	d.Configure(balance.Policy{Interval: policy.Interval, FirstEjection: policy.Eject, MaxEjected: float64(policy.MaxEjected)}, addresses)
}

// Update ejects the failing backends of a pool, and ends ejections whose time is over. It resets their streaks.
func (d *outlierDetectors) Update(pool string, now time.Time, streak func(lb.BackendID) *FailureStreak) (ejected, restored []lb.BackendID) {
	one := d.byPool[pool]
	if one == nil {
		return nil, nil
	}
	reset := func(addresses []string) (all []lb.BackendID) {
		for _, address := range addresses {
			id := lb.BackendID{Pool: pool, Address: address}
			streak(id).Reset()
			all = append(all, id)
		}
		return all
	}
	out, back := one.Update(now, func(address string) bool {
		return streak(lb.BackendID{Pool: pool, Address: address}).Count() >= one.maxFailures
	})
	one.timer.Stop()
	if next := one.NextUpdate(); !next.IsZero() {
		one.timer.Reset(time.Until(next))
	}
	if len(out)+len(back) > 0 {
		d.listEjected()
	}
	return reset(out), reset(back)
}

func (d *outlierDetectors) listEjected() {
	d.ejected = map[lb.BackendID]*stats.Ejection{}
	for pool, one := range d.byPool {
		for _, e := range one.Ejected() {
			d.ejected[lb.BackendID{Pool: pool, Address: e.Name}] = &stats.Ejection{Reason: lb.Outlier, Since: e.Since, Until: e.Until, Times: e.Times}
		}
	}
}

// failureLatency is the minimum latency of a failed attempt. A backend that refuses
// connections at once must not appear to be fast.
const failureLatency = time.Second

// checkStatusStep is the resolution of lastCheckStatus, whose cache line each request reads.
const checkStatusStep = 20 * time.Millisecond

// observeResponse records the response's head in the statistics of the backend.
func (x *Exchange) observeResponse(res *l7.Response) {
	b := x.Backend
	b.Endpoint.Reachability.responded()
	x.Thread.backends.Response(&b.Load.Backend, b.Load.number, x.respondedAt-x.attemptedAt)
	b.observeLatency(x.respondedAt, x.respondedAt-x.attemptedAt)
	failed := res.Status >= 500 || b.Pool.Config.Protocol == config.GRPC && res.Header.Get("grpc-status") == "14"
	if failed {
		b.Load.failed()
	}
	if len(b.Pool.checkStatuses) > 0 && b.Pool.checkStatuses.Contains(res.Status) {
		if last := time.Duration(b.Load.lastCheckStatus.Load()); last == 0 || x.respondedAt-last > checkStatusStep {
			b.Load.lastCheckStatus.Store(int64(x.respondedAt))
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
	en.mu.Lock()
	defer en.mu.Unlock()
	now := time.Now()
	ejected, restored := en.outliers.Update(pool, now, func(id lb.BackendID) *FailureStreak { return &en.Loads[id].FailureStreak })
	for _, id := range ejected {
		en.Threads[0].Tally.Event("lbd_ejections_total", "pool", pool, "reason", string(lb.Outlier))
		en.Log.Warn("backend ejected", "backend", id.String(), "reason", lb.Outlier)
	}
	for _, id := range restored {
		en.slowStarts[id] = now
		en.Log.Info("backend is no longer ejected", "backend", id.String())
	}
	if len(ejected)+len(restored) > 0 {
		en.switchView()
	}
}
