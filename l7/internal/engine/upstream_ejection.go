package engine

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/balance"
)

// This file runs the outlier detectors of a worker's pools, with their timers. Package balance has their rules.

// OutlierDetectors has the detectors of all pools. The zero value has none. Its user needs a lock.
type OutlierDetectors struct {
	Ejected map[lb.BackendID]*stats.Ejection // replaced, never changed
	byPool  map[string]*outlierDetector
}

type outlierDetector struct {
	balance.Outliers
	maxFailures int32
	timer       *time.Timer
}

// Configure updates the detectors for a new configuration. Backends that remain keep their ejections. A timer calls
// due when a pool needs an Update.
func (d *OutlierDetectors) Configure(pools []*config.Pool, unchanged map[string]bool, due func(pool string)) {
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
func (d *OutlierDetectors) Update(pool string, now time.Time, streak func(lb.BackendID) *FailureStreak) (ejected, restored []lb.BackendID) {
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

func (d *OutlierDetectors) listEjected() {
	d.Ejected = map[lb.BackendID]*stats.Ejection{}
	for pool, one := range d.byPool {
		for _, e := range one.Ejected() {
			d.Ejected[lb.BackendID{Pool: pool, Address: e.Name}] = &stats.Ejection{Reason: lb.Outlier, Since: e.Since, Until: e.Until, Times: e.Times}
		}
	}
}
