package engine

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// Deciding for each request which backends are usable would need a lock. So each change to the configuration, health or
// overrides builds an immutable poolView, which all threads read. state.Select decides which backends are usable.

// viewSource holds the inputs for building one pool's view.
type viewSource struct {
	config  *config.Pool
	members []*Backend
	state   *poolState
	old     *poolView // the previous view of a pool with this name, or nil
	kept    bool      // the previous view was built from the same config and members
}

// ViewInputs holds the backend state from which a view is built. This state can change without a reload.
type ViewInputs struct {
	State      state.State
	ejected    map[terms.BackendID]*stats.Ejection
	counts     *quota.Table // counters shared across the node
	slowStarts slowStarts
	Now        time.Time
	// Old is the previous view, or nil. Its balancers are reused if their candidates are unchanged.
	Old       *View
	unchanged bool // State and ejected are the same as for Old
	// except lists the exceptions to `unchanged`: the names of the pools whose health may have changed. It is sorted.
	except []string

	inService map[string]bool // caches the result of wasInService by address
}

// isTrusted reports whether b may count as working without a further check. A backend that lacks a current result keeps
// the trust that it had in the old view, for example while its check is being changed, but gains none.
func (o *ViewInputs) isTrusted(b *Backend) bool {
	f := o.State.Backend(b.ID(), b.Config.Weight, b.Config.Backup)
	if b.Pool.Config.Check == nil || f.HasPassed() {
		return true
	}
	if o.Old == nil {
		return f.Recheck != state.BeforeUse
	}
	return o.wasInService(b.Address)
}

// wasInService reports whether the old view has an address in use, in any pool. A pool may have been renamed.
func (o *ViewInputs) wasInService(address string) bool {
	if o.inService == nil {
		o.inService = map[string]bool{}
		for i := range o.Old.PoolViews {
			c := &o.Old.PoolViews[i]
			if c.isUnchecked {
				continue
			}
			for _, b := range c.Backends {
				o.inService[b.Address] = true
			}
			for b := range c.sessions {
				o.inService[b.Address] = true
			}
		}
	}
	return o.inService[address]
}

// poolView lists the backends in a pool that requests may go to now.
type poolView struct {
	Backends   []*Backend
	Candidates []balance.Candidate
	Balancer   balance.Balancer
	// spare lists the last resorts for requests that no backend above can serve: first idle backups, then the backends
	// that are ejected or have refused a connection.
	spare         []*Backend
	backups       int  // number of backups at the start of spare
	isWithheld    bool // an operator has drained or disabled all backends
	isUnchecked   bool // backends are selected, but none of them has passed its check yet
	isMonitored   bool // the pool's monitor has been configured with these backends
	maxLoad       float64
	algorithm     string
	usesHash      bool // the balancer picks by a hash of the request
	availability  state.Availability
	ignoresHealth bool              // panic mode, because too few backends are up
	starting      bool              // a slow start is scaling the weights
	sticky        *stickySessions   // nil if the pool has no sticky sessions
	sessions      map[*Backend]bool // see sessionBackends
}

// view builds the pool's view. reweighAfter is the time until a slow start next changes the weights, or 0 if none is in
// progress.
func (p *viewSource) view(o *ViewInputs) (c poolView, reweighAfter time.Duration, err error) {
	s := p.selectBackends(o)
	c = poolView{Backends: make([]*Backend, len(s.Selected)), availability: s.Availability(), ignoresHealth: s.IgnoresHealth,
		algorithm: p.config.Balance, usesHash: p.config.Hashes(), maxLoad: float64(p.config.BoundedLoad)}
	for i, member := range s.Selected {
		c.Backends[i] = p.members[member]
	}
	c.isUnchecked = len(c.Backends) > 0 && !slices.ContainsFunc(c.Backends, o.isTrusted)
	c.isWithheld = len(s.Verdicts) > 0
	for i, verdict := range s.Verdicts {
		c.isWithheld = c.isWithheld && verdict.IsExcluded()
		switch verdict {
		case state.IdleBackup:
			c.spare = slices.Insert(c.spare, c.backups, p.members[i])
			c.backups++
		case state.Ejected, state.Refused:
			c.spare = append(c.spare, p.members[i])
		}
	}
	c.sticky, c.sessions = p.stickySessions(o), p.sessionBackends(&c, o)
	shares, reweighAfter := o.slowStarts.shares(p.config, o.Now)
	c.starting = shares != nil
	c.Candidates = make([]balance.Candidate, len(c.Backends))
	for i, b := range c.Backends {
		c.Candidates[i] = b.candidate()
		c.Candidates[i].Weight = shares.scale(b.Address, o.State.Admin[b.ID()].WeightOr(b.Config.Weight))
	}
	c.Balancer = p.balancer(&c)
	if c.Balancer != nil {
		return c, reweighAfter, nil
	}
	counts, backends := o.counts, c.Backends
	c.Balancer, err = balance.New(c.algorithm, c.Candidates,
		balance.Options{Monitor: &p.state.monitor, Counter: p.state.turns, MaxLoad: c.maxLoad,
			InProgress: func(i int) int { return counts.Uses(backends[i].Load.nodeCountKey) }})
	return c, reweighAfter, err
}

// balancer returns the old view's balancer if the candidates are unchanged, and nil otherwise. Because the balancer is
// reused, an unrelated change rebuilds no tables, and round_robin continues where it was.
func (p *viewSource) balancer(c *poolView) balance.Balancer {
	if was := p.old; was != nil && was.algorithm == c.algorithm && was.maxLoad == c.maxLoad && slices.Equal(was.Candidates, c.Candidates) {
		return was.Balancer
	}
	return nil
}

// selectBackends calls state.Select, with the facts that only a worker has: its ejections and its previous selection.
func (p *viewSource) selectBackends(o *ViewInputs) state.Selection {
	policy := state.PolicyOf(p.config)
	serving := p.selected()
	if !policy.AwaitsCheck || policy.OneAtATime && len(serving) > 1 {
		// Ignore the previous selection in two cases. Without AwaitsCheck, the policy has no use for it. And if several
		// backends were serving but now only one may, it does not tell which one to keep.
		serving = nil
	}
	serves := func(b *Backend) bool { // compare the Load pointers, which stay the same across reloads
		return slices.ContainsFunc(serving, func(old *Backend) bool { return old.Load == b.Load })
	}
	policy.RemovedServes = policy.OneAtATime && len(serving) == 1 && !slices.ContainsFunc(p.members, serves)
	facts := make([]state.Backend, len(p.members))
	for i, b := range p.members {
		// If the serving backend's host name now resolves to a new address, that address takes over. Without this rule,
		// a standby would serve until the new address has had its first health check.
		succeeds := policy.RemovedServes && b.Config.Name != "" && b.Config.Name == serving[0].Config.Name
		f := o.State.Backend(b.ID(), b.Config.Weight, b.Config.Backup)
		f.Ejected, f.Serves, f.Superseded = o.ejected[b.ID()] != nil, serves(b) || succeeds, !o.State.MayWrite(b.ID())
		facts[i] = f
	}
	return state.Select(policy, facts)
}

// servingBackends returns the backends that currently get requests, in the pools for which config.Pool.AwaitsCheck is
// true. In such a pool, the selection depends on which backends were serving before. So the node needs this set to
// explain the selection to operators. v may be nil.
func (v *View) servingBackends() map[terms.BackendID]bool {
	if v == nil {
		return nil
	}
	serving := map[terms.BackendID]bool{}
	for _, p := range v.Pools {
		if p.Config.AwaitsCheck() {
			for _, b := range v.PoolViews[p.Index].Backends {
				serving[b.ID()] = true
			}
		}
	}
	return serving
}

// Contains reports whether b gets requests.
func (c *poolView) Contains(b *Backend) bool { return slices.Contains(c.Backends, b) }

// sessionBackends returns the backends that may continue their sticky sessions. Some of them may get no new sessions,
// because they are backups, ejected or drained.
func (p *viewSource) sessionBackends(c *poolView, o *ViewInputs) map[*Backend]bool {
	if p.config.Sticky == nil {
		return nil
	}
	all := make(map[*Backend]bool, len(p.members))
	for _, b := range p.members {
		isEjected := o.ejected[b.ID()] != nil && ejectsForAll(p.config)
		if !o.State.Health[b.ID()].Fails() && !isEjected && !o.State.Admin[b.ID()].EndsSessions() && o.isTrusted(b) {
			all[b] = true
		}
	}
	for _, b := range c.Backends {
		all[b] = true
	}
	return all
}

// selected returns the backends that get requests in the old view.
func (p *viewSource) selected() []*Backend {
	if p.old == nil {
		return nil
	}
	return p.old.Backends
}

// stickySessions returns the pool's session tokens, or nil if it has no sticky sessions. It reuses the old view's
// tokens if the pool and the key are unchanged.
func (p *viewSource) stickySessions(o *ViewInputs) *stickySessions {
	if p.config.Sticky == nil {
		return nil
	}
	if p.kept && p.old.sticky.hasKey(o.State.SessionKey) {
		return p.old.sticky
	}
	return newStickySessions(p.config.Sticky, o.State.SessionKey, p.members)
}
