package canary

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

const (
	countsPerTick = 10              // how many count records the whole cluster publishes per tick
	joinTime      = 3 * time.Second // how long after the start to wait for the records of other nodes
	judgeEvery    = time.Second
	canariesFile  = "canaries.json" // in data_dir
)

// These topics carry Snapshot.Decisions and Snapshot.Counts.
var (
	decisionsTopic = gossip.Topic[map[string]Decision]{Spec: gossip.Canaries}
	countsTopic    = gossip.Topic[map[string]Counts]{Spec: gossip.CanaryCounts}
)

// Options are the parts of a node that a Controller uses.
type Options struct {
	Node    string           // name of this node
	Cluster gossip.Transport // nil: a standalone node
	DataDir datadir.Dir
	Log     *slog.Logger
	Now     func() time.Time

	View     func() View
	Outcomes func() map[string]stats.CanaryOutcomes // sums the counters of all workers; may block
	Event    func(terms.Event)
	// Changed is called when State changes in a way that affects the workers or the status. It must not block.
	Changed func()
}

// View is the current state of the node.
type View struct {
	Config *config.Config
	State  state.State
	Nodes  int  // number of members in the cluster
	Shared bool // all nodes get the same edits of Config
}

// Controller connects a Set with workers, disk and cluster. It runs outside the loop of the node,
// because it waits for the workers and the disk. Its methods may be called concurrently.
type Controller struct {
	opts    Options
	started time.Time
	wake    chan struct{}
	current atomic.Pointer[State]

	mu  sync.Mutex // guards Controller.set; also held while Controller.current is replaced
	set Set
}

// State is the immutable result of an update.
type State struct {
	*Snapshot
	Unsaved error // the error from the last attempt to save the set
}

// NewController reads the saved canaries, so that the first workers start with each canary's saved share of the
// traffic. If the file is damaged, it returns a warning.
func NewController(first *config.Config, o Options) (c *Controller, warning string) {
	c = &Controller{opts: o, started: o.Now(), wake: make(chan struct{}, 1)}
	warning = o.DataDir.Load(canariesFile, &c.set)
	if warning != "" {
		warning += "; canaries restart from their first step, unless another node has their state"
		c.set = Set{}
	}
	c.set.Configure(first.Canaries(), o.Now())
	c.current.Store(&State{Snapshot: c.set.Snapshot()})
	return c, warning
}

// CatchUp merges the decisions that have arrived, so that the first workers start with each canary's current share of
// the traffic.
func (c *Controller) CatchUp() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, decisions := range c.peerDecisions() {
		c.set.Merge(decisions, c.opts.Now())
	}
	c.current.Store(&State{Snapshot: c.set.Snapshot()})
}

// State returns the result of the last update.
func (c *Controller) State() *State { return c.current.Load() }

// Wake lets Run read the configuration and the decisions of other nodes at once. It never blocks.
func (c *Controller) Wake() {
	select {
	case c.wake <- struct{}{}:
	default: // a signal is already pending
	}
}

// Run evaluates the canaries every second, until ctx ends. It reacts immediately to configuration changes and to other
// nodes' decisions.
func (c *Controller) Run(ctx context.Context) {
	next := pace.After(judgeEvery)
	c.Update(c.judge)
	publish(c, decisionsTopic, c.current.Load().Decisions)
	for ticks := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-c.wake:
			c.Update(func(*Set) {})
		case <-next:
			next = pace.After(judgeEvery)
			c.Update(c.judge)
			ticks++
			if ticks*countsPerTick >= c.opts.View().Nodes {
				ticks = 0
				publish(c, countsTopic, c.current.Load().Counts)
			}
		}
	}
}

// Update brings the Set up to date, passes it to change(), and applies the result. It saves the result last, because a
// slow or full disk must not delay a rollback.
func (c *Controller) Update(change func(*Set)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	view, peers := c.opts.View(), c.peerDecisions()
	// If each node has its own configuration file, a canary may have been removed on this node only. So retain the
	// canaries that peers still have. With a shared configuration, all nodes remove a canary together.
	retaining := peers
	if view.Shared {
		retaining = nil
	}
	c.set.Retain(retaining)
	c.set.Configure(view.Config.Canaries(), c.opts.Now())
	// Call Retain again to mark the canaries that Configure has just removed. The marks must be saved, because the next
	// process configures its canaries before it has heard from any peer.
	c.set.Retain(retaining)
	for _, decisions := range peers {
		c.set.Merge(decisions, c.opts.Now())
	}
	change(&c.set)
	old, next := c.current.Load(), c.set.Snapshot()
	c.current.Store(&State{next, old.Unsaved})
	if !maps.Equal(old.Shares, next.Shares) || !maps.EqualFunc(old.Decisions, next.Decisions, Decision.equal) {
		c.opts.Changed()
		publish(c, decisionsTopic, next.Decisions)
	}
	if _, uncounted := c.set.Comparing(); uncounted {
		c.set.Count(c.opts.Outcomes())
	}
	events, changed := c.set.TakeChanges()
	for _, e := range events {
		c.opts.Event(e)
	}
	if changed || old.Unsaved != nil {
		err := c.opts.DataDir.Save(canariesFile, &c.set)
		c.current.Store(&State{next, err})
		if (err == nil) != (old.Unsaved == nil) {
			c.opts.Changed()
		}
	}
}

func (c *Controller) judge(set *Set) {
	if some, _ := set.Comparing(); !some {
		return
	}
	set.Count(c.opts.Outcomes())
	s := c.opts.View()
	o := Observed{Now: c.opts.Now(), Self: c.opts.Node, Backends: s.usableBackends}
	if c.opts.Cluster != nil {
		o.Joining = o.Now.Sub(c.started) < joinTime
		for _, r := range countsTopic.Read(c.opts.Cluster) {
			if r.Member != c.opts.Node {
				o.Peers = append(o.Peers, Peer{Name: r.Member, Alive: r.Alive, Counts: r.Value})
			}
		}
	}
	set.Judge(o)
}

// usableBackends implements Observed.Backends.
func (s View) usableBackends(pool string) (usable, down int) {
	p := s.Config.Pool(pool)
	if p == nil {
		return 0, 0
	}
	for _, b := range p.Backends {
		switch s.State.Backend(b.ID(pool), b.Weight, b.Backup).Verdict() {
		case state.Down, state.Busy:
			down++
		case state.Usable:
			usable++
		}
	}
	return usable, down
}

// peerDecisions returns the decisions of the other live nodes, by their names.
func (c *Controller) peerDecisions() map[string]map[string]Decision {
	if c.opts.Cluster == nil {
		return nil
	}
	all := map[string]map[string]Decision{}
	for _, r := range decisionsTopic.Read(c.opts.Cluster) {
		if r.Alive && r.Member != c.opts.Node {
			all[r.Member] = r.Value
		}
	}
	return all
}

// publish replaces this node's gossip record for a topic, or withdraws the record if byID is empty.
func publish[T any](c *Controller, topic gossip.Topic[map[string]T], byID map[string]T) {
	if c.opts.Cluster == nil {
		return
	}
	var err error
	if len(byID) == 0 {
		err = topic.Withdraw(c.opts.Cluster)
	} else {
		err = topic.Publish(c.opts.Cluster, byID)
	}
	if err != nil {
		c.opts.Log.Error("send the state of the canaries to the other nodes", "err", err)
	}
}

// Problems returns the failed canaries, and the error of the last save.
func (s *State) Problems() []api.Problem {
	var all []api.Problem
	for _, c := range s.Status {
		if c.Failed {
			all = append(all, api.Problem{Subject: api.AboutCanary.Named(c.Pool), Text: "was rolled back: " + c.Reason,
				Do: "fix the release and run `lbctl canary restart " + c.Pool +
					"`, or confirm with `lbctl canary rollback " + c.Pool + "`"})
		}
	}
	if s.Unsaved != nil {
		all = append(all,
			api.Problem{
				Subject: api.SubjectDataDir, Text: "cannot store the state of the canaries: " + s.Unsaved.Error(), Do: datadir.WriteHint,
			})
	}
	return all
}

// Lacking returns the live nodes that have not yet adopted these decisions.
func (c *Controller) Lacking(decisions map[string]Decision) (names []string) {
	for name, theirs := range c.peerDecisions() {
		for id, d := range decisions {
			if their, ok := theirs[id]; ok && !their.merge(d).equal(their) {
				names = append(names, name)
			}
		}
	}
	return names
}
