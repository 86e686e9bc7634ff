package health

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// These constants limit how many of a pool's backends Monitor.Recheck probes. The usual limit is maxRechecks. It is
// low, because one success proves that the pool is reachable. If the whole pool seems unreachable (see LostPools), the
// limit is maxLostRechecks, because it takes many failures to confirm that.
const maxRechecks, maxLostRechecks = 3, 32

// Recheck sends about lostProbes probes to a pool that seems unreachable, with a gap of extraEvery between them. It
// takes that many to rule out heavy packet loss. For example, if 60 % of the SYNs are dropped, three probes in a row
// often fail. But 24 in a row fail only once in 200 000 times.
const lostProbes, extraEvery = 24, 10 * time.Millisecond

// Ignore tells the Monitor which backends currently get no requests. LostPools, LastSuccess and Recheck then skip those
// backends. The Monitor does not copy the map, so the caller must not modify it afterwards.
func (m *Monitor) Ignore(backends map[terms.BackendID]bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ignored = backends
}

// counted returns a pool's targets, except the targets passed to Ignore.
func (m *Monitor) counted(pool string) []*target {
	if len(m.ignored) == 0 {
		return m.byPool[pool]
	}
	return slices.DeleteFunc(slices.Clone(m.byPool[pool]), func(t *target) bool { return m.ignored[t.ID] })
}

// LostPools returns the pools that this node cannot reach. In such a pool, all backends are down, and their last probes
// got no reply.
//
// The time in the map says how fresh this finding is. LostPools takes the start of each backend's last probe, and
// returns the earliest. For a backend that this process has not probed yet, it takes the time of the last health
// change.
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

// isLost reports whether the backend is down and no recent probe has reached it. The cause may then be a fault on this
// node.
//
// Any reply, even a 503, shows that the network works, so the result is false. It is also false for an overloaded
// backend. Such a backend fails probes at random, so its failures say nothing about this node.
func (t *target) isLost() bool {
	recent := t.results[:min(len(t.results), max(t.Check.Fall, 1))]
	return t.state.health == terms.Down && !slices.ContainsFunc(recent, hasReached)
}

func hasReached(r api.CheckResult) bool { return r.OK || r.Reached }

// LastSuccess returns the start time of this node's latest successful probe in a pool. A backend is ignored if it is
// down, or if any recent probe failed to reach it. The result is the zero time if all backends are ignored.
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

// Recheck immediately probes a few of a pool's backends. They are chosen among the backends that are up according to
// this node's own probes. If the pool is lost, they are chosen among all backends that this node probes.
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

// startExtraProbes starts probes that do not count towards the backend's health. The returned function waits for these
// probes, and reports whether any reached the backend.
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

// passes reports whether the backend is up and this node's last probe really reached it. Some service paths cannot be
// probed, and are simply assumed to be up. For those, the result is false.
func (t *target) passes() bool {
	if !t.probing || t.state.health != terms.Up || len(t.results) == 0 {
		return false
	}
	return t.results[0].OK && (!t.isPath() || t.results[0].Detail == t.Path.Replied())
}

// cutOffPools returns the pools that this node may be unable to reach. In a large cluster, a node probes only its share
// of a pool's backends. A pool is returned if this node finds its whole share down, while a peer finds one of those
// backends up. This node then stops relying on its peers for that pool, and probes all the backends itself.
func cutOffPools(targets iter.Seq[*target]) map[string]bool {
	disputed, reached := map[string]bool{}, map[string]bool{}
	for t := range targets {
		switch {
		case !t.assigned:
		case t.state.health != terms.Down:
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
