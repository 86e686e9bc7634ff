package readiness

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// Intervals of the controller.
const (
	measureEvery = 500 * time.Millisecond
	// A peer that reports a new fault is waiting for this node to confirm the fault, so the next few measurements
	// follow sooner.
	quickEvery, quickMeasurements = 60 * time.Millisecond, 4
	// overdueEvery applies while a neighbour's reply is overdue. Each measurement sends an ARP request, and some switches
	// shut a port that sends more than 15 per second, including those of the announcer.
	overdueEvery = 125 * time.Millisecond
)

var reportTopic = gossip.Topic[report]{Spec: gossip.Readiness}

// Options supplies the components that a Controller uses. All are required.
type Options struct {
	Node    string
	Cluster Cluster
	Health  Health
	Network Network
	Traffic *Traffic // the caller must run Traffic.Run
	View    func() View
	Down    func() []netip.Addr // peers that do not reply to heartbeats; none if this node has no XDP program
	Note    func(terms.Event)   // receives an event after each change of State.Withdrawn
	Changed func()              // called after each change of State
	// Marker is a file that exists while the node is withdrawn, so that the withdrawal survives a restart.
	Marker string
	// Suspect makes the node start out withdrawn. Set it if the node already has a fault when it joins the cluster.
	// Otherwise the node would get rows until a peer confirmed the fault.
	Suspect bool
	Log     *slog.Logger
}

// View is the part of the node's state that a Controller needs.
type View struct {
	Config       *config.Config
	Standby      bool              // the node is draining, or has not started serving
	Excluded     bool              // see cluster.Cluster.Excluded
	Accepting    bool              // at least one worker is responsive on all its threads
	Stalled      bool              // no thread has accepted connections for some seconds
	VIPs         []netip.Addr      // the VIPs that the node can serve, sorted
	Replying     []netip.Addr      // the VIPs whose replies to clients leave from this node, not directly from backends
	Detached     string            // why a fast path interface lacks the XDP program; empty if all have it
	Attached     bool              // there are fast path interfaces, and all have the XDP program
	Undiscovered map[string]bool   // pools without backends, because their discovery has never succeeded
	Unresolved   map[string]bool   // never-resolved host names in pools with balance: first
	Members      []steering.Member // the members of the current epoch
	Overrides    map[terms.BackendID]state.Admin
	Outdated     string   // why the node lacks the cluster's shared configuration; normally empty
	Current      bool     // the node runs the cluster's shared configuration
	Rivals       []string // see l2.Announcer.Rivals
	Crashes      int      // how many workers crashed within CrashMemory
}

// inUse returns a copy of v without the backends that get no new requests, and also returns the set of those backends.
// Being able to reach them does not help clients. For example, suppose that the only backend this node can reach in a
// pool is drained. The node must then report the pool as unreachable, and must not tell a peer that the pool works.
func (v View) inUse() (View, map[terms.BackendID]bool) {
	c, unused := *v.Config, map[terms.BackendID]bool{}
	c.Pools = slices.Clone(c.Pools)
	for i, p := range c.Pools {
		facts := make([]state.Backend, len(p.Backends))
		for k, b := range p.Backends {
			facts[k] = state.Backend{Weight: b.Weight, Backup: b.Backup, Admin: v.Overrides[b.ID(p.Name)]}
		}
		verdicts := state.Select(state.Policy{}, facts).Verdicts
		// A backup takes over when the main backends are down or ejected. That takes either a health check, or
		// permission to eject all backends. In a pool with neither, an idle backup only ever gets retries, so it counts
		// as unused.
		isUnused := func(v state.Verdict) bool {
			return v.IsExcluded() || v == state.IdleBackup && p.Check == nil && p.Outlier.MaxEjected < 1
		}
		if !slices.ContainsFunc(verdicts, isUnused) {
			continue
		}
		rest := *p
		rest.Backends, c.Pools[i] = nil, &rest
		for k, b := range p.Backends {
			if isUnused(verdicts[k]) {
				unused[b.ID(p.Name)] = true
			} else {
				rest.Backends = append(rest.Backends, b)
			}
		}
	}
	for _, s := range c.Services {
		for id := range unused {
			if id.Pool == s.Pool {
				unused[steering.PathID(s.Name, id.Address)] = true
			}
		}
	}
	v.Config = &c
	return v, unused
}

// hasVIPs reports whether the node has any VIP. The VIPs of services count too, even if the node cannot serve them for
// lack of the XDP program.
func (v View) hasVIPs() bool { return len(v.VIPs)+len(v.Replying)+len(v.Config.Services) > 0 }

// Cluster publishes and receives reports.
type Cluster interface {
	Peers() []api.Peer
	gossip.Transport
}

// Controller measures the paths of a node's traffic, exchanges reports with its peers, and keeps the resulting State.
// State and Wake may be called concurrently with Run.
type Controller struct {
	opts   Options
	state  atomic.Pointer[State]
	faults atomic.Pointer[Faults]
	wake   chan struct{}

	// Owned by Run.
	tracker    *tracker
	measurer   measurer
	scorer     scorer
	poolProbes poolProbes
	reports    gossip.Cache[report]
	marked     Check  // the value of tracker.suspicion that was last saved in Options.Marker
	publishErr string // the last error from publishing, so that it is logged only once
}

// New returns a Controller that starts from the previous process's state.
func New(o Options) *Controller {
	marked, err := os.ReadFile(o.Marker)
	c := &Controller{opts: o, marked: Check(marked), wake: make(chan struct{}, 1)}
	c.measurer = measurer{network: o.Network, health: o.Health, traffic: o.Traffic}
	c.state.Store(&State{Withdrawn: err == nil || o.Suspect})
	c.faults.Store(&Faults{})
	return c
}

// Faults returns the node's own faults, confirmed or not. It may be called concurrently with Run.
func (c *Controller) Faults() Faults { return *c.faults.Load() }

// State returns the last result.
func (c *Controller) State() State { return *c.state.Load() }

// Wake makes Run read the view and the reports of the peers again. It does not block.
func (c *Controller) Wake() { signal(c.wake) }

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default: // a signal is already pending
	}
}

// Run measures and decides until ctx ends.
func (c *Controller) Run(ctx context.Context) error {
	c.tracker = newTracker(c.opts.Node, c.State().Withdrawn, time.Now())
	c.tracker.suspicion = c.marked
	c.mark(c.State().Withdrawn)
	timer := time.NewTimer(0)
	defer timer.Stop()
	defer c.poolProbes.running.Wait()
	for quick := 0; ; {
		measure := false
		select {
		case <-ctx.Done():
			return nil
		case <-c.wake:
		case <-c.opts.Traffic.hurriedReading:
			measure = true
		case <-timer.C:
			measure, quick = true, max(0, quick-1)
		}
		fresh := c.step(ctx, measure)
		switch {
		case fresh && quick == 0:
			quick = quickMeasurements
			timer.Reset(0)
		case measure && c.measurer.repeatSoon:
			timer.Reset(overdueEvery)
		case measure && quick > 0:
			timer.Reset(quickEvery)
		case measure:
			timer.Reset(measureEvery)
		}
	}
}

// step evaluates the rules once, after measuring if measure is set. It reports whether a peer has a new fault.
func (c *Controller) step(ctx context.Context, measure bool) bool {
	view, unused := c.opts.View().inUse()
	c.opts.Health.Ignore(unused)
	in := input{standby: view.Standby, excluded: view.Excluded, vips: append([]netip.Addr{}, view.VIPs...), peers: c.peers(view)}
	in.members, in.rivals, in.crashes = view.Members, view.Rivals, view.Crashes
	if measure {
		c.measurer.measure(view, in.peers, time.Now())
	}
	in.results, in.probeTargets = c.measurer.results, c.measurer.probeTargets
	in.probeFaults = c.poolProbes.faults(ctx, view, time.Now())
	own, result, fresh := c.tracker.step(in, time.Now())
	c.measurer.repeat(fresh)
	c.faults.Store(new(c.scorer.score(own, in, time.Now())))
	if !result.Withdrawn {
		result.Problems = append(result.Problems, c.opts.Traffic.State().Problems...)
	}
	c.store(result)
	c.publish(own)
	if own.Suspicion != c.marked {
		c.mark(own.Withdrawn)
	}
	return len(fresh) > 0
}

// peers returns the other live members. A member that gossip has not reported yet counts as alive. Without this rule, a
// new process that is still contacting the cluster would see no peers, and would end its withdrawal.
func (c *Controller) peers(view View) map[string]peer {
	reports := gossip.ByMember(reportTopic.ReadCached(c.opts.Cluster, &c.reports))
	lost, unresponsive, supervised := map[string]bool{c.opts.Node: true}, map[string]bool{}, map[string]bool{}
	for _, p := range c.opts.Cluster.Peers() {
		lost[p.Name] = p.Self || !p.State.Serves()
		unresponsive[p.Name] = p.State == api.PeerUnresponsive
		supervised[p.Name] = p.Supervised
	}
	down, peers := c.opts.Down(), map[string]peer{}
	// A node without VIPs forwards no packets to its peers, so broken tunnels do not matter.
	if !view.hasVIPs() {
		down = nil
	}
	for _, m := range view.Members {
		if !lost[m.Name] {
			peers[m.Name] = peer{report: reports[m.Name], weighted: m.Weight > 0, unresponsive: unresponsive[m.Name],
				supervised: supervised[m.Name], down: slices.Contains(down, m.Address.Unmap())}
		}
	}
	return peers
}

func (c *Controller) publish(own report) {
	err := reportTopic.Publish(c.opts.Cluster, own)
	if err != nil && err.Error() != c.publishErr {
		c.publishErr = err.Error()
		c.opts.Log.Warn("publish the readiness of this node", "err", err)
	}
}

// store replaces the state, and notifies the node if the state has changed.
func (c *Controller) store(s State) {
	before := c.State()
	if reflect.DeepEqual(s, before) {
		return
	}
	c.state.Store(&s)
	c.opts.Changed()
	switch {
	case s.Withdrawn == before.Withdrawn:
		return
	case s.Withdrawn:
		c.opts.Note(terms.Event{Kind: "node.withdrawn", Subject: c.opts.Node, Detail: s.Problems[0].Text})
	default:
		c.opts.Note(terms.Event{Kind: "node.returned", Subject: c.opts.Node})
	}
	c.mark(s.Withdrawn)
}

// mark creates or removes Options.Marker.
func (c *Controller) mark(withdrawn bool) {
	c.marked = c.tracker.suspicion
	var err error
	if withdrawn {
		err = os.WriteFile(c.opts.Marker, []byte(c.marked), 0o600)
	} else {
		err = os.Remove(c.opts.Marker)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.opts.Log.Warn("keep the readiness of this node for the next process", "err", err)
	}
}
