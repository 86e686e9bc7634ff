package health

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
)

// Backends per call of Recheck: one success confirms a pool, but a lost one needs all failures.
const maxRechecks, maxLostRechecks = 3, 32

// Recheck tests a lost pool with about lostProbes probes, which begin extraEvery apart. If a pool or a link drops 60 % of
// the SYNs, three probes in a row often fail, but 24 do so only once in 200 000 times.
const lostProbes, extraEvery = 24, 10 * time.Millisecond

// Ignore replaces the backends that LostPools, LastSuccess and Recheck disregard, because they get no requests. It keeps the map.
func (m *Monitor) Ignore(backends map[lb.BackendID]bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ignored = backends
}

// counted returns the targets of a pool that Ignore does not list.
func (m *Monitor) counted(pool string) []*target {
	if len(m.ignored) == 0 {
		return m.byPool[pool]
	}
	return slices.DeleteFunc(slices.Clone(m.byPool[pool]), func(t *target) bool { return m.ignored[t.ID] })
}

// LostPools returns the pools whose backends are all down and were unreachable in their last probes, each with the start of the oldest
// of these probes. Without a probe of this process, that is the time of the last change.
func (m *Monitor) LostPools() map[string]time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	lost := map[string]time.Time{}
	for pool := range m.byPool {
		targets := m.counted(pool)
		if !allFail(targets) {
			continue
		}
		for _, t := range targets {
			at := t.since
			if len(t.results) > 0 {
				at = t.results[0].Time
			}
			if oldest, has := lost[pool]; t.probing && (!has || at.Before(oldest)) {
				lost[pool] = at
			}
		}
	}
	return lost
}

func allFail(targets []*target) bool {
	return !slices.ContainsFunc(targets, func(t *target) bool { return !t.isLost() })
}

// isLost reports whether a fault of this node may explain why the backend is down. Any reply shows that the network works, even
// a 503: an overloaded backend rejects the checks of all nodes at random, so a peer's success would prove nothing.
func (t *target) isLost() bool {
	recent := t.results[:min(len(t.results), max(t.Check.Fall, 1))]
	return t.state.health == lb.Down && !slices.ContainsFunc(recent, hasReached)
}

func hasReached(r api.CheckResult) bool { return r.OK || r.Reached }

// LastSuccess returns the start of the newest probe of this node that a backend of a pool has passed. It ignores backends
// that are down, or that any recent probe has failed to reach, and is zero without others.
func (m *Monitor) LastSuccess(pool string) (newest time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.counted(pool) {
		missed := slices.ContainsFunc(t.results, func(r api.CheckResult) bool { return !hasReached(r) })
		if t.passes() && !missed && t.results[0].Time.After(newest) {
			newest = t.results[0].Time
		}
	}
	return newest
}

// Recheck probes a few backends of a pool at once, among those that this node finds up, unless the pool is lost.
func (m *Monitor) Recheck(pool string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	targets := m.counted(pool)
	left, lost := maxRechecks, allFail(targets)
	if lost {
		left = maxLostRechecks
	}
	for _, t := range targets {
		if left > 0 && (t.passes() || lost && t.probing) {
			if lost && !t.passesBySilence() {
				t.extraProbes = lostProbes / len(targets)
			}
			m.hasten(t)
			left--
		}
	}
}

// startExtraProbes starts probes that do not count for the health of the backend. The returned function waits for them,
// and reports whether one has reached it.
func (m *Monitor) startExtraProbes(ctx context.Context, t Target, count int) (anyReached func() bool) {
	var probes sync.WaitGroup
	var reached atomic.Bool
	for i := range count {
		probes.Go(func() {
			time.Sleep(time.Duration(i+1) * extraEvery)
			if reached.Load() {
				return
			}
			if _, err := m.prober.probe(ctx, t); err == nil || cameFromBackend(err, m.refusalOf(t, err)) {
				reached.Store(true)
			}
		})
	}
	return func() bool {
		probes.Wait()
		return reached.Load()
	}
}

// cameFromBackend reports whether a failed probe has nevertheless reached the backend.
func cameFromBackend(err error, refusal api.Refusal) bool {
	return errors.As(err, new(connectedError)) || refusal != 0 && refusal != api.NotProbed
}

// passes reports whether the last probe has reached the backend. A path that needs no probe is up, but proves nothing.
func (t *target) passes() bool {
	if !t.probing || t.state.health != lb.Up || len(t.results) == 0 {
		return false
	}
	return t.results[0].OK && (!t.isPath() || t.results[0].Detail == t.Path.Replied())
}

// cutOffPools returns the pools that this node may be unable to reach: all targets that are assigned to it are down, and peers
// find one of them up. The results of peers say nothing about the network of this node, so it probes the whole pool.
func cutOffPools(targets iter.Seq[*target]) map[string]bool {
	disputed, reached := map[string]bool{}, map[string]bool{}
	for t := range targets {
		switch {
		case !t.assigned:
		case t.state.health != lb.Down:
			reached[t.ID.Pool] = true
		case t.peers.up > 0:
			disputed[t.ID.Pool] = true
		}
	}
	for pool := range reached {
		delete(disputed, pool)
	}
	return disputed
}
