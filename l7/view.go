package l7

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/balance"
)

// runtimeState is the state of backends that a view combines with a configuration. It
// changes without a reload.
type runtimeState struct {
	state      state.State
	ejected    map[lb.BackendID]*stats.Ejection
	slowStarts map[lb.BackendID]time.Time
	now        time.Time
	old        *view // its balancers are reused if their candidates are the same; nil: there is none
	unchanged  bool  // state and ejections are those of old
}

// view is a configuration with the state of its backends. A request keeps its configuration
// until it ends, but exchange.useState can replace the state.
type view struct {
	*Snapshot
	poolViews         []poolView         // by Pool.index
	canarySplits      map[string][]split // by config.Promote.ID
	draining          bool
	drainingListeners map[string]bool // by name; the value is true after the drain time
	createdAt         time.Time
	reweighAfter      time.Duration // time until a slow start changes weights; 0: there is none
}

// poolView has the backends of a pool that requests may go to now.
type poolView struct {
	backends      []*builtBackend
	candidates    []balance.Candidate
	balancer      balance.Balancer
	algorithm     string
	usesHash      bool // the balancer picks by a hash of the request
	availability  availability
	ignoresHealth bool                  // too few backends are up: panic mode
	starting      bool                  // a slow start changes the weights
	sticky        *stickySessions       // nil: the pool has no sticky sessions
	sessions      map[*builtBackend]int // see sessionBackends
}

// availability decides which pools of a split get requests.
type availability uint8

const (
	unavailable availability = iota // no backend
	degraded                        // only backends that are down or ejected
	available
)

func newView(s *Snapshot, o runtimeState) (*view, error) {
	v := &view{Snapshot: s, draining: o.state.Draining, drainingListeners: o.state.Listeners, createdAt: o.now}
	v.canarySplits = s.splitsFor(o.state.Canaries)
	for _, pool := range s.pools {
		c, reweighAfter, err := newPoolView(pool, &o)
		if err != nil {
			return nil, fmt.Errorf("pool %s: %w", pool.Name(), err)
		}
		v.poolViews = append(v.poolViews, c)
		if reweighAfter > 0 && (v.reweighAfter == 0 || reweighAfter < v.reweighAfter) {
			v.reweighAfter = reweighAfter
		}
	}
	return v, nil
}

// newPoolView selects the backends that are up. If there are none, it selects the
// backups, and without these the ejected ones, which may still respond. If fewer are up
// than the panic threshold of the pool, it adds the backups. A pool without backups then
// ignores health. reweighAfter is that of the view.
func newPoolView(p *builtPool, o *runtimeState) (c poolView, reweighAfter time.Duration, err error) {
	if o.keeps(p) {
		return o.old.poolViews[p.index], 0, nil
	}
	up, backups, ejected, all := p.eligible(o)
	c = poolView{backends: up, algorithm: p.Config.Balance, usesHash: balance.Hashes(p.Config.Balance)}
	tooFew := float64(len(up)) < float64(p.Config.Panic)*float64(len(all))
	switch {
	case tooFew && len(backups) == 0:
		c.backends, c.ignoresHealth = all, true
	case tooFew:
		c.backends = slices.Concat(up, backups)
	case len(up)+len(backups) == 0:
		c.backends = ejected
	case len(up) == 0:
		c.backends = backups
	}
	switch {
	case len(up)+len(backups) > 0:
		c.availability = available
	case len(c.backends) > 0:
		c.availability = degraded
	}
	c.sticky, c.sessions = p.stickySessions(o), c.sessionBackends(p, o)
	shares, reweighAfter := p.slowStartShares(o.slowStarts, o.now)
	c.starting = shares != nil
	c.candidates = make([]balance.Candidate, len(c.backends))
	for i, b := range c.backends {
		weight := b.weight(&o.state)
		if share, starting := shares[b]; starting {
			weight = scaledWeight(weight, share)
		} else if shares != nil {
			weight *= weightScale
		}
		c.candidates[i] = balance.Candidate{Name: b.Address(), Weight: weight, Active: &b.load.active, Latency: &b.load.latency}
	}
	if c.balancer = o.balancer(p.Name(), &c); c.balancer != nil {
		return c, reweighAfter, nil
	}
	c.balancer, err = balance.New(c.algorithm, c.candidates)
	return c, reweighAfter, err
}

// keeps reports whether the old view of a pool is still valid.
func (o *runtimeState) keeps(p *builtPool) bool {
	return o.unchanged && o.old != nil && o.old.has(p) && !o.old.poolViews[p.index].starting
}

// balancer returns the balancer of the old view if the candidates are the same; nil: they
// differ. So a change elsewhere rebuilds no tables, and round_robin continues its turns.
func (o *runtimeState) balancer(pool string, c *poolView) balance.Balancer {
	if o.old == nil {
		return nil
	}
	before := o.old.byName[pool]
	if before == nil {
		return nil
	}
	if was := &o.old.poolViews[before.index]; was.algorithm == c.algorithm && slices.Equal(was.candidates, c.candidates) {
		return was.balancer
	}
	return nil
}

// eligible divides the backends by their state, without those that an operator has
// drained or disabled. all has the eligible ones in any state, except the backups.
func (p *builtPool) eligible(o *runtimeState) (up, backups, ejected, all []*builtBackend) {
	state := &o.state
	for _, b := range p.members {
		admin := state.Admin[b.id]
		if admin.Drain || admin.Disable || b.weight(state) <= 0 {
			continue
		}
		if !b.Config.Backup {
			all = append(all, b)
		}
		switch {
		case state.Health[b.id] == lb.Down:
		case o.ejected[b.id] != nil:
			ejected = append(ejected, b)
		case b.Config.Backup:
			backups = append(backups, b)
		default:
			up = append(up, b)
		}
	}
	return up, backups, ejected, all
}

// contains reports whether b gets requests.
func (c *poolView) contains(b *builtBackend) bool { return slices.Contains(c.backends, b) }

// weight returns the weight that an operator has set, or that of the configuration.
func (b *builtBackend) weight(state *state.State) int {
	if w := state.Admin[b.id].Weight; w != nil {
		return *w
	}
	return b.Config.Weight
}

func compareIDs(a, b lb.BackendID) int {
	return cmp.Or(cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Address, b.Address))
}

// openConnections returns the number of open connections by address. The caller holds mu.
func (p *engine) openConnections() map[string]int {
	n := make(map[string]int, len(p.endpoints))
	for key, e := range p.endpoints {
		n[key.address] += int(e.open.Load())
	}
	return n
}

// clientLimit returns how many connections an address may have; 0: no limit. Trusted
// proxies have none, because they carry the connections of many clients.
func (v *view) clientLimit(a netip.Addr) int {
	if v.trusts(a) {
		return 0
	}
	return v.config.Limits.PerClient
}

// listenerDrains reports whether a listener drains.
func (v *view) listenerDrains(listener string) bool {
	if len(v.drainingListeners) == 0 {
		return false
	}
	_, drains := v.drainingListeners[listener]
	return drains
}

// check returns the error that Commit would meet in the balancers of s.
func (p *engine) check(s *Snapshot) error {
	_, err := newView(s, runtimeState{old: p.view.Load(), unchanged: true})
	return err
}
