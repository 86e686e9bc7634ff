package node

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/cmd/internal/words"
	"github.com/cirque-lb/lb/cmd/lbd/internal/canary"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

const (
	decisionsPart = "canaries"      // gossip record with canary.Snapshot.Decisions
	countsPart    = "canary-counts" // gossip record with canary.Snapshot.Counts
	countsPerTick = 10              // records with counts that all nodes together publish
	joinTime      = 3 * time.Second // after the start, in which the records of other nodes arrive
)

// canaries connects a canary.Set with workers, disk and cluster. This happens outside the loop,
// because it waits for the workers and the disk.
type canaries struct {
	wake    chan struct{} // after each iteration of the loop
	current atomic.Pointer[canarySnapshot]

	mu  sync.Mutex // guards set, and is locked while current is replaced
	set canary.Set
}

type canarySnapshot struct {
	*canary.Snapshot
	unsaved error // of the last attempt to write canaries.json
}

// runCanaries judges the canaries every tick. It follows the configuration and the decisions of
// other nodes at once.
func (n *Node) runCanaries(ctx context.Context) {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	n.updateCanaries(n.judgeCanaries)
	publishCanaries(n, decisionsPart, n.canaries.current.Load().Decisions)
	for ticks := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-n.canaries.wake:
			n.updateCanaries(func(*canary.Set) {})
		case <-ticker.C:
			n.updateCanaries(n.judgeCanaries)
			if ticks++; ticks*countsPerTick >= len(n.Snapshot().Peers) {
				ticks = 0
				publishCanaries(n, countsPart, n.canaries.current.Load().Counts)
			}
		}
	}
}

// updateCanaries brings the set up to date, calls change, and applies the result. It saves the
// result last, because a slow or full disk must not delay a rollback.
func (n *Node) updateCanaries(change func(*canary.Set)) {
	c := &n.canaries
	c.mu.Lock()
	defer c.mu.Unlock()
	c.set.Configure(n.Snapshot().Config.Canaries(), n.o.Now())
	for _, decisions := range n.peerDecisions() {
		c.set.Merge(decisions, n.o.Now())
	}
	change(&c.set)
	old, next := c.current.Load(), c.set.Snapshot()
	c.current.Store(&canarySnapshot{next, old.unsaved})
	if !maps.Equal(old.Shares, next.Shares) || !maps.Equal(old.Decisions, next.Decisions) {
		n.wake()
		publishCanaries(n, decisionsPart, next.Decisions)
	}
	if _, uncounted := c.set.Comparing(); uncounted {
		c.set.Count(n.o.Supervisor.Stats().Canaries)
	}
	events, changed := c.set.TakeChanges()
	for _, e := range events {
		n.event(e)
	}
	if changed || old.unsaved != nil {
		err := writeSealed(n.store.canaries(), &c.set)
		c.current.Store(&canarySnapshot{next, err})
		if (err == nil) != (old.unsaved == nil) {
			n.wake()
		}
	}
}

func (n *Node) judgeCanaries(set *canary.Set) {
	if some, _ := set.Comparing(); !some {
		return
	}
	set.Count(n.o.Supervisor.Stats().Canaries)
	s := n.Snapshot()
	o := canary.Observed{Now: n.o.Now(), Self: s.Name, Backends: s.usableBackends}
	if n.o.Cluster != nil {
		o.Joining = o.Now.Sub(n.started) < joinTime
		for _, r := range n.o.Cluster.Records(countsPart) {
			p := canary.Peer{Name: r.Member, Alive: r.Alive}
			if r.Member != s.Name && json.Unmarshal(r.Body, &p.Counts) == nil {
				o.Peers = append(o.Peers, p)
			}
		}
	}
	set.Judge(o)
}

// usableBackends implements canary.Observed.Backends.
func (s *Snapshot) usableBackends(pool string) (usable, down int) {
	p := s.Config.Pool(pool)
	if p == nil {
		return 0, 0
	}
	for _, b := range p.Backends {
		a, weight := s.State.Admin[b.ID(pool)], b.Weight
		if a.Weight != nil {
			weight = *a.Weight
		}
		switch {
		case a.Drain || a.Disable || weight == 0:
		case s.State.Health[b.ID(pool)] == lb.Down:
			down++
		default:
			usable++
		}
	}
	return usable, down
}

// peerDecisions returns the decisions of the other living nodes, by their names.
func (n *Node) peerDecisions() map[string]map[string]canary.Decision {
	if n.o.Cluster == nil {
		return nil
	}
	all := map[string]map[string]canary.Decision{}
	for _, r := range n.o.Cluster.Records(decisionsPart) {
		var decisions map[string]canary.Decision
		if r.Alive && r.Member != n.booted.Node.Name && json.Unmarshal(r.Body, &decisions) == nil {
			all[r.Member] = decisions
		}
	}
	return all
}

// publishCanaries replaces a gossip record. A node without canaries has none.
func publishCanaries[T any](n *Node, part string, byID map[string]T) {
	var err error
	switch {
	case n.o.Cluster == nil:
	case len(byID) == 0:
		err = n.o.Cluster.Publish(part, nil, false)
	default:
		err = n.publishPart(part, byID)
	}
	if err != nil {
		n.log.Error("send the state of the canaries to the other nodes", "err", err)
	}
}

// CommandCanary executes an operator's command for the whole cluster. It returns when the workers
// of this node and the supervisors of the reachable nodes have the result.
func (n *Node) CommandCanary(ctx context.Context, o api.CanaryCommand, a api.ChangeOptions) (err error) {
	if err := n.AwaitServing(ctx); err != nil {
		return err
	}
	if err := checkMatch(a, n.Snapshot().Generation); err != nil {
		return err
	}
	var decisions map[string]canary.Decision
	n.updateCanaries(func(set *canary.Set) {
		if decisions, err = set.Command(o, a.By); err == nil {
			set.Merge(decisions, n.o.Now())
		}
	})
	switch {
	case errors.Is(err, canary.ErrUnknown):
		return fail(NotFound, "`lbctl canary list` lists the canaries", "%v", err)
	case errors.Is(err, canary.ErrEnded):
		return fail(Conflict, "`lbctl canary restart "+o.Pool+"` begins with the first step", "%v", err)
	case err != nil:
		return fail(Invalid, "use pause, resume, promote, rollback or restart", "%v", err)
	}
	if err := n.Turn(); err != nil {
		return err
	}
	if err := n.awaitOverrides(ctx); err != nil {
		return err
	}
	if err := n.canaries.current.Load().unsaved; err != nil {
		return because(err, Unwritable, writeHint, "the command is in force, but it cannot be saved")
	}
	return n.awaitDecisions(ctx, decisions)
}

// awaitDecisions returns when no living node has lower decisions.
func (n *Node) awaitDecisions(ctx context.Context, decisions map[string]canary.Decision) error {
	var lacking []string
	n.await(ctx, func() ([]api.NodeResult, bool) {
		lacking = nil
		for name, theirs := range n.peerDecisions() {
			for id, d := range decisions {
				if their, ok := theirs[id]; ok && their.Compare(d) < 0 {
					lacking = append(lacking, name)
				}
			}
		}
		return nil, lacking != nil
	})
	if lacking != nil {
		return fail(Late, "check `lbctl canary list` there", "the command is in force on this node, but not yet on %s", words.SomeOf(lacking))
	}
	return nil
}

// loadCanaries reads canaries.json, so that the first workers have the saved shares.
func (n *Node) loadCanaries() {
	c := &n.canaries
	if err := readSealed(n.store.canaries(), &c.set); err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.loading = append(n.loading, n.store.aside(n.store.canaries(), err)+"; canaries begin with their first step, unless another node has their state")
		c.set = canary.Set{}
	}
	c.set.Configure(n.booted.Canaries(), n.o.Now())
	c.wake = make(chan struct{}, 1)
	c.current.Store(&canarySnapshot{Snapshot: c.set.Snapshot()})
}

// Canaries returns the canaries in the order of the routes. Do not modify them.
func (n *Node) Canaries() []api.Canary { return n.canaries.current.Load().Status }

func (s *canarySnapshot) problems() []api.Problem {
	var all []api.Problem
	for _, c := range s.Status {
		if c.Failed {
			all = append(all, api.Problem{Subject: "canary " + c.Pool, Text: "was rolled back: " + c.Reason,
				Do: "fix the release and run `lbctl canary restart " + c.Pool + "`, or confirm with `lbctl canary rollback " + c.Pool + "`"})
		}
	}
	if s.unsaved != nil {
		all = append(all, api.Problem{Subject: "data_dir", Text: "the state of the canaries cannot be saved: " + s.unsaved.Error(), Do: writeHint})
	}
	return all
}

func canarySamples(canaries []api.Canary) []stats.Sample {
	var all []stats.Sample
	for _, c := range canaries {
		all = append(all, gauge("lbd_canary_share", c.Share, "pool", c.Pool), gauge("lbd_canary_failed", truth(c.Failed), "pool", c.Pool))
	}
	return all
}
