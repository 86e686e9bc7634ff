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

// This file selects the backends of a pool that get requests, by their health, ejections, slow
// starts and the overrides of operators. A View never changes, so all threads may use it. Start at Pool.View.

// ViewBackend is a member of a pool.
type ViewBackend interface {
	comparable
	ID() lb.BackendID
	Address() string
	Settings() *config.Backend
	// Candidate returns the name and the counters, which survive reloads, without a weight.
	Candidate() balance.Candidate
	// IsAvoided reports whether the last connection failed.
	IsAvoided() bool
	// AcceptsAtOnce reports whether a request would not have to wait.
	AcceptsAtOnce() bool
}

// ViewSource is a pool of a configuration.
type ViewSource[B ViewBackend] struct {
	Config  *config.Pool
	Members []B
	Old     *PoolViewOf[B] // the previous view of a pool with this name, or nil
	Kept    bool           // Old has the same Config and Members
}

// ViewInputs are the state of all backends. They change without a reload.
type ViewInputs struct {
	State      state.State
	Ejected    map[lb.BackendID]*stats.Ejection
	SlowStarts SlowStarts
	Now        time.Time
}

// PoolViewOf has the backends of a pool that requests may go to now.
type PoolViewOf[B ViewBackend] struct {
	Backends      []B
	Candidates    []balance.Candidate
	Balancer      balance.Balancer
	algorithm     string
	UsesHash      bool // the balancer picks by a hash of the request
	Availability  Availability
	IgnoresHealth bool               // too few backends are up: panic mode
	Starting      bool               // a slow start changes the weights
	Sticky        *StickySessions[B] // nil if the pool has no sticky sessions
	Sessions      map[B]int          // see sessionBackends
}

// Availability decides which pools of a split get requests.
type Availability uint8

const (
	Unavailable Availability = iota // no backend
	Degraded                        // only backends that are down or ejected
	Available
)

// View selects the backends that are up. If there are none, it selects the
// backups, and without these the ejected ones, which may still respond. If fewer are up
// than the panic threshold of the pool, it adds the backups. A pool without backups then
// ignores health. reweighAfter is the time until a slow start changes weights; 0: there is none.
func (p *ViewSource[B]) View(o *ViewInputs) (c PoolViewOf[B], reweighAfter time.Duration, err error) {
	up, backups, ejected, all := p.eligible(o)
	c = PoolViewOf[B]{Backends: up, algorithm: p.Config.Balance, UsesHash: balance.Hashes(p.Config.Balance)}
	tooFew := float64(len(up)) < float64(p.Config.Panic)*float64(len(all))
	switch {
	case p.Config.OneAtATime():
		c.Backends = p.first(o, slices.Concat(up, backups))
	case tooFew && len(backups) == 0:
		c.Backends, c.IgnoresHealth = all, true
	case tooFew:
		c.Backends = slices.Concat(up, backups)
	case len(up)+len(backups) == 0:
		c.Backends = ejected
	case len(up) == 0:
		c.Backends = backups
	}
	switch {
	case len(up)+len(backups) > 0:
		c.Availability = Available
	case len(c.Backends) > 0:
		c.Availability = Degraded
	}
	c.Sticky, c.Sessions = p.stickySessions(o), p.sessionBackends(&c, o)
	shares, reweighAfter := o.SlowStarts.Shares(p.Config, o.Now)
	c.Starting = shares != nil
	c.Candidates = make([]balance.Candidate, len(c.Backends))
	for i, b := range c.Backends {
		c.Candidates[i] = b.Candidate()
		c.Candidates[i].Weight = shares.Scale(b.Address(), weightOf(b, &o.State))
	}
	if c.Balancer = p.balancer(&c); c.Balancer != nil {
		return c, reweighAfter, nil
	}
	c.Balancer, err = balance.New(c.algorithm, c.Candidates)
	return c, reweighAfter, err
}

// balancer returns the balancer of the old view if the candidates are the same, or nil if they
// differ. So a change elsewhere rebuilds no tables, and round_robin continues its turns.
func (p *ViewSource[B]) balancer(c *PoolViewOf[B]) balance.Balancer {
	if was := p.Old; was != nil && was.algorithm == c.algorithm && slices.Equal(was.Candidates, c.Candidates) {
		return was.Balancer
	}
	return nil
}

// eligible divides the backends by their state, without those that an operator has drained or disabled,
// and new ones whose role is unknown. all has the eligible ones in any state, except the backups.
func (p *ViewSource[B]) eligible(o *ViewInputs) (up, backups, ejected, all []B) {
	state, awaits := &o.State, p.Config.AwaitsCheck() && !p.Config.OneAtATime() // first has its own rule
	for _, b := range p.Members {
		admin := state.Admin[b.ID()]
		isSame := func(s B) bool { return same(s, b) }
		isNew := awaits && state.Health[b.ID()] == lb.Unknown && !slices.ContainsFunc(p.selected(), isSame)
		if admin.Drain || admin.Disable || weightOf(b, state) <= 0 || isNew {
			continue
		}
		if !b.Settings().Backup {
			all = append(all, b)
		}
		switch {
		case state.Health[b.ID()] == lb.Down:
		case o.Ejected[b.ID()] != nil:
			ejected = append(ejected, b)
		case b.Settings().Backup:
			backups = append(backups, b)
		default:
			up = append(up, b)
		}
	}
	return up, backups, ejected, all
}

// Contains reports whether b gets requests.
func (c *PoolViewOf[B]) Contains(b B) bool { return slices.Contains(c.Backends, b) }

// weightOf returns the weight that an operator has set, or that of the configuration.
func weightOf[B ViewBackend](b B, state *state.State) int {
	if w := state.Admin[b.ID()].Weight; w != nil {
		return *w
	}
	return b.Settings().Weight
}

// first returns the backend of a pool with balance: first, as a list. A backend without the result of a check does not begin
// to serve, as it may be a standby. If it serves, or none does, no later one replaces it, as it may be the writer.
// The new address of a host name continues for the previous one, or a standby would serve until the first result.
func (p *ViewSource[B]) first(o *ViewInputs, usable []B) []B {
	usable = slices.DeleteFunc(usable, func(b B) bool { return !o.State.MayWrite(b.ID()) })
	current := p.selected()
	isCurrent := func(b B) bool { return len(current) == 1 && same(current[0], b) }
	moved := len(current) == 1 && current[0].Settings().Name != "" && !slices.ContainsFunc(p.Members, isCurrent)
	i := slices.IndexFunc(usable, func(b B) bool {
		return p.Config.Check == nil || o.State.Health[b.ID()] == lb.Up || isCurrent(b) || moved && b.Settings().Name == current[0].Settings().Name
	})
	if i < 0 || i > 0 && len(current) != 1 {
		return nil
	}
	return usable[i : i+1]
}

// sessionBackends returns the backends of a pool with sticky sessions that may continue them,
// with their indices in candidates. The index is -1 for a backend that gets no new sessions:
// a backup, or one that an operator drains.
func (p *ViewSource[B]) sessionBackends(c *PoolViewOf[B], o *ViewInputs) map[B]int {
	if p.Config.Sticky == nil {
		return nil
	}
	all := make(map[B]int, len(p.Members))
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
func (p *ViewSource[B]) selected() []B {
	if p.Old == nil {
		return nil
	}
	return p.Old.Backends
}

// same reports whether a and b are one backend, possibly in two configurations.
func same[B ViewBackend](a, b B) bool { return a.Candidate().Active == b.Candidate().Active }

// stickySessions returns nil if the pool has no sticky sessions. It reuses the result in the
// old view if the pool and the key are the same.
func (p *ViewSource[B]) stickySessions(o *ViewInputs) *StickySessions[B] {
	if p.Config.Sticky == nil {
		return nil
	}
	if p.Kept && p.Old.Sticky.HasKey(o.State.SessionKey) {
		return p.Old.Sticky
	}
	return NewStickySessions(p.Config.Sticky, o.State.SessionKey, p.Members)
}
