package engine

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/balance"
)

// Deciding for each request which backends are usable would need a lock. So each change of the configuration, of health
// or of an override builds a poolView, which never changes and which all threads read. state.Select has the rule.

// ViewSource is a pool of a configuration.
type ViewSource struct {
	Config  *config.Pool
	Members []*Backend
	Old     *poolView // the previous view of a pool with this name, or nil
	Kept    bool      // Old has the same Config and Members
}

// ViewInputs are the state of all backends. They change without a reload.
type ViewInputs struct {
	State      state.State
	Ejected    map[lb.BackendID]*stats.Ejection
	SlowStarts SlowStarts
	Now        time.Time
	Old        *View // its balancers are reused if their candidates are the same; nil if there is none
	unchanged  bool  // State and Ejected are those of Old
}

// poolView has the backends of a pool that requests may go to now.
type poolView struct {
	Backends      []*Backend
	Candidates    []balance.Candidate
	Balancer      balance.Balancer
	algorithm     string
	UsesHash      bool // the balancer picks by a hash of the request
	Availability  state.Availability
	IgnoresHealth bool             // too few backends are up: panic mode
	Starting      bool             // a slow start changes the weights
	Sticky        *StickySessions  // nil if the pool has no sticky sessions
	Sessions      map[*Backend]int // see sessionBackends
}

// View builds the view of the pool. reweighAfter is the time until a slow start changes weights; 0: there is none.
func (p *ViewSource) View(o *ViewInputs) (c poolView, reweighAfter time.Duration, err error) {
	s := p.selectBackends(o)
	c = poolView{Backends: make([]*Backend, len(s.Selected)), Availability: s.Availability(), IgnoresHealth: s.IgnoresHealth,
		algorithm: p.Config.Balance, UsesHash: p.Config.Hashes()}
	for i, member := range s.Selected {
		c.Backends[i] = p.Members[member]
	}
	c.Sticky, c.Sessions = p.stickySessions(o), p.sessionBackends(&c, o)
	shares, reweighAfter := o.SlowStarts.Shares(p.Config, o.Now)
	c.Starting = shares != nil
	c.Candidates = make([]balance.Candidate, len(c.Backends))
	for i, b := range c.Backends {
		c.Candidates[i] = b.Candidate()
		c.Candidates[i].Weight = shares.Scale(b.Address(), o.State.Admin[b.ID()].WeightOr(b.Config.Weight))
	}
	if c.Balancer = p.balancer(&c); c.Balancer != nil {
		return c, reweighAfter, nil
	}
	c.Balancer, err = balance.New(c.algorithm, c.Candidates)
	return c, reweighAfter, err
}

// balancer returns the balancer of the old view if the candidates are the same, or nil if they
// differ. So a change elsewhere rebuilds no tables, and round_robin continues its turns.
func (p *ViewSource) balancer(c *poolView) balance.Balancer {
	if was := p.Old; was != nil && was.algorithm == c.algorithm && slices.Equal(was.Candidates, c.Candidates) {
		return was.Balancer
	}
	return nil
}

// selectBackends calls state.Select, with the facts that only a worker has: its ejections and its previous selection.
func (p *ViewSource) selectBackends(o *ViewInputs) state.Selection {
	policy := state.Policy{Panic: float64(p.Config.Panic), OneAtATime: p.Config.OneAtATime(), AwaitsCheck: p.Config.AwaitsCheck()}
	serving := p.selected()
	if !policy.AwaitsCheck || policy.OneAtATime && len(serving) > 1 { // of several, none is known to be the writer
		serving = nil
	}
	serves := func(b *Backend) bool { // Load identifies a backend across configurations
		return slices.ContainsFunc(serving, func(old *Backend) bool { return old.Load == b.Load })
	}
	policy.RemovedServes = policy.OneAtATime && len(serving) == 1 && !slices.ContainsFunc(p.Members, serves)
	facts := make([]state.Backend, len(p.Members))
	for i, b := range p.Members {
		// The new address of a host name continues for the previous one, or a standby would serve until the first check.
		succeeds := policy.RemovedServes && b.Config.Name != "" && b.Config.Name == serving[0].Config.Name
		f := o.State.Backend(b.ID(), b.Config.Weight, b.Config.Backup)
		f.Ejected, f.Serves, f.Superseded = o.Ejected[b.ID()] != nil, serves(b) || succeeds, !o.State.MayWrite(b.ID())
		facts[i] = f
	}
	return state.Select(policy, facts)
}

// servingBackends returns the selected backends of the pools whose selection depends on the previous one. The node needs
// them to explain it. v may be nil.
func (v *View) servingBackends() map[lb.BackendID]bool {
	if v == nil {
		return nil
	}
	serving := map[lb.BackendID]bool{}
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

// sessionBackends returns the backends of a pool with sticky sessions that may continue them,
// with their indices in candidates. The index is -1 for a backend that gets no new sessions:
// a backup, or one that an operator drains.
func (p *ViewSource) sessionBackends(c *poolView, o *ViewInputs) map[*Backend]int {
	if p.Config.Sticky == nil {
		return nil
	}
	all := make(map[*Backend]int, len(p.Members))
	for _, b := range p.Members {
		if o.State.Health[b.ID()] != lb.Down && o.Ejected[b.ID()] == nil && !o.State.Admin[b.ID()].EndsSessions() {
			all[b] = -1
		}
	}
	for i, b := range c.Backends {
		all[b] = i
	}
	return all
}

// selected returns the backends that get requests in the old view.
func (p *ViewSource) selected() []*Backend {
	if p.Old == nil {
		return nil
	}
	return p.Old.Backends
}

// stickySessions returns nil if the pool has no sticky sessions. It reuses the result in the
// old view if the pool and the key are the same.
func (p *ViewSource) stickySessions(o *ViewInputs) *StickySessions {
	if p.Config.Sticky == nil {
		return nil
	}
	if p.Kept && p.Old.Sticky.HasKey(o.State.SessionKey) {
		return p.Old.Sticky
	}
	return NewStickySessions(p.Config.Sticky, o.State.SessionKey, p.Members)
}
