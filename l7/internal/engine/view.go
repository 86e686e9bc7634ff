package engine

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
	"github.com/cirque-lb/lb/l7/internal/slowstart"
)

// RuntimeState is the state of backends that a view combines with a configuration. It
// changes without a reload.
type RuntimeState struct {
	State      state.State
	ejected    map[lb.BackendID]*stats.Ejection
	slowStarts slowstart.Starts
	Now        time.Time
	Old        *View // its balancers are reused if their candidates are the same; nil if there is none
	unchanged  bool  // state and ejections are those of old
}

// View is a configuration with the state of its backends. A request keeps its configuration
// until it ends, but Exchange.useState can replace the state.
type View struct {
	*Snapshot
	PoolViews         []poolView         // by Pool.Index
	canarySplits      map[string][]Split // by config.Promote.ID
	Draining          bool
	drainingListeners map[string]bool // by name; the value is true after the drain time
	createdAt         time.Time
	fenced            map[lb.BackendID]lb.Reason // Engine.fenced when the view was stored
	reweighAfter      time.Duration              // time until a slow start changes weights; 0: there is none
}

// poolView has the backends of a pool that requests may go to now.
type poolView struct {
	Backends      []*Backend
	Candidates    []balance.Candidate
	Balancer      balance.Balancer
	algorithm     string
	usesHash      bool // the balancer picks by a hash of the request
	availability  availability
	ignoresHealth bool             // too few backends are up: panic mode
	starting      bool             // a slow start changes the weights
	sticky        *stickySessions  // nil if the pool has no sticky sessions
	sessions      map[*Backend]int // see sessionBackends
}

// availability decides which pools of a split get requests.
type availability uint8

const (
	unavailable availability = iota // no backend
	degraded                        // only backends that are down or ejected
	available
)

// NewView combines a configuration with the state of its backends. It fails if the balancer of a pool cannot be built.
func NewView(s *Snapshot, o RuntimeState) (*View, error) {
	v := &View{Snapshot: s, Draining: o.State.Draining, drainingListeners: o.State.Listeners, createdAt: o.Now}
	v.canarySplits = s.splitsFor(o.State.Canaries)
	for _, pool := range s.Pools {
		c, reweighAfter, err := newPoolView(pool, &o)
		if err != nil {
			return nil, fmt.Errorf("pool %s: %w", pool.Name(), err)
		}
		v.PoolViews = append(v.PoolViews, c)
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
func newPoolView(p *Pool, o *RuntimeState) (c poolView, reweighAfter time.Duration, err error) {
	if o.keeps(p) {
		return o.Old.PoolViews[p.Index], 0, nil
	}
	up, backups, ejected, all := p.eligible(o)
	c = poolView{Backends: up, algorithm: p.Config.Balance, usesHash: balance.Hashes(p.Config.Balance)}
	tooFew := float64(len(up)) < float64(p.Config.Panic)*float64(len(all))
	switch {
	case p.Config.OneAtATime():
		c.Backends = p.first(o, slices.Concat(up, backups))
	case tooFew && len(backups) == 0:
		c.Backends, c.ignoresHealth = all, true
	case tooFew:
		c.Backends = slices.Concat(up, backups)
	case len(up)+len(backups) == 0:
		c.Backends = ejected
	case len(up) == 0:
		c.Backends = backups
	}
	switch {
	case len(up)+len(backups) > 0:
		c.availability = available
	case len(c.Backends) > 0:
		c.availability = degraded
	}
	c.sticky, c.sessions = p.stickySessions(o), c.sessionBackends(p, o)
	shares, reweighAfter := o.slowStarts.Shares(p.Config, o.Now)
	c.starting = shares != nil
	c.Candidates = make([]balance.Candidate, len(c.Backends))
	for i, b := range c.Backends {
		weight := shares.Scale(b.Address(), b.weight(&o.State))
		c.Candidates[i] = balance.Candidate{Name: b.Address(), Weight: weight, Active: &b.Load.Active, Latency: &b.Load.Latency}
	}
	if c.Balancer = o.balancer(p.Name(), &c); c.Balancer != nil {
		return c, reweighAfter, nil
	}
	c.Balancer, err = balance.New(c.algorithm, c.Candidates)
	return c, reweighAfter, err
}

// keeps reports whether the old view of a pool is still valid.
func (o *RuntimeState) keeps(p *Pool) bool {
	return o.unchanged && o.Old != nil && o.Old.has(p) && !o.Old.PoolViews[p.Index].starting
}

// balancer returns the balancer of the old view if the candidates are the same, or nil if they
// differ. So a change elsewhere rebuilds no tables, and round_robin continues its turns.
func (o *RuntimeState) balancer(pool string, c *poolView) balance.Balancer {
	if o.Old == nil {
		return nil
	}
	before := o.Old.ByName[pool]
	if before == nil {
		return nil
	}
	if was := &o.Old.PoolViews[before.Index]; was.algorithm == c.algorithm && slices.Equal(was.Candidates, c.Candidates) {
		return was.Balancer
	}
	return nil
}

// eligible divides the backends by their state, without those that an operator has drained or disabled,
// and new ones whose role is unknown. all has the eligible ones in any state, except the backups.
func (p *Pool) eligible(o *RuntimeState) (up, backups, ejected, all []*Backend) {
	state, awaits := &o.State, p.Config.AwaitsCheck() && !p.Config.OneAtATime() // first has its own rule
	for _, b := range p.Members {
		admin := state.Admin[b.ID()]
		same := func(s *Backend) bool { return s.Load == b.Load }
		isNew := awaits && state.Health[b.ID()] == lb.Unknown && !slices.ContainsFunc(o.selected(p), same)
		if admin.Drain || admin.Disable || b.weight(state) <= 0 || isNew {
			continue
		}
		if !b.Config.Backup {
			all = append(all, b)
		}
		switch {
		case state.Health[b.ID()] == lb.Down:
		case o.ejected[b.ID()] != nil:
			ejected = append(ejected, b)
		case b.Config.Backup:
			backups = append(backups, b)
		default:
			up = append(up, b)
		}
	}
	return up, backups, ejected, all
}

// serving returns the first pool with a healthy backend in the chain of p and its fallbacks. Without one, it returns
// the first that has any backend to try, or else p.
func (v *View) serving(p *Pool) *Pool {
	best := p
	for p.Config.Fallback != "" && v.PoolViews[best.Index].availability != available {
		if p = v.ByName[p.Config.Fallback]; v.PoolViews[p.Index].availability > v.PoolViews[best.Index].availability {
			best = p
		}
	}
	return best
}

// fallBack returns the pool that serves in place of p, and counts a fallback. tried is then emptied.
func (v *View) fallBack(t *Thread, p *Pool, tried *[]int) *Pool {
	to := v.serving(p)
	if to != p {
		*tried = (*tried)[:0]
		t.Tally.Event("lbd_pool_fallbacks_total", "pool", p.Name(), "reason", string(lb.NoHealthyBackend))
	}
	return to
}

// contains reports whether b gets requests.
func (c *poolView) contains(b *Backend) bool { return slices.Contains(c.Backends, b) }

// weight returns the weight that an operator has set, or that of the configuration.
func (b *Backend) weight(state *state.State) int {
	if w := state.Admin[b.ID()].Weight; w != nil {
		return *w
	}
	return b.Config.Weight
}

func compareIDs(a, b lb.BackendID) int {
	return cmp.Or(cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Address, b.Address))
}

// openConnections returns the number of open connections by address. The caller holds mu.
func (en *Engine) openConnections() map[string]int {
	n := make(map[string]int, len(en.endpoints))
	for key, e := range en.endpoints {
		n[key.Address] += int(e.Open.Load())
	}
	return n
}

// ClientLimit returns how many connections an address may have; 0: no limit. Trusted
// proxies have none, because they carry the connections of many clients.
func (v *View) ClientLimit(a netip.Addr) int {
	if v.Trusts(a) {
		return 0
	}
	return v.Config.Limits.PerClient
}

// ListenerDrains reports whether a listener drains.
func (v *View) ListenerDrains(listener string) bool {
	if len(v.drainingListeners) == 0 {
		return false
	}
	_, drains := v.drainingListeners[listener]
	return drains
}

// Check returns the error that Commit would meet in the balancers of s.
func (en *Engine) Check(s *Snapshot) error {
	_, err := NewView(s, RuntimeState{Old: en.View.Load(), unchanged: true})
	return err
}
