// Package canary limits the harm of a bad release. A route with `promote` sends a small share of its requests to the
// new pool, the canary. The share grows in steps while errors and latency match those of the old pool; otherwise the
// canary is rolled back.
//
// Every node publishes its Decision and its Counts for each canary, and merges the decisions of all nodes. One node
// adds up the counts and decides: the first by name among the live nodes that have the canary. All nodes have the same
// state, so if that node dies, the next one takes over.
//
// A Set has no I/O and no clock; a Controller connects it with a node. Start at Set.Judge.
//
// A node calls NewController and Controller.Run, and sends the shares in Controller.State to its workers.
package canary

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// Errors of Set.Command.
var (
	ErrUnknown = errors.New("no route uses the canary")
	ErrAction  = errors.New("unknown action")
	ErrEnded   = errors.New("the comparison has ended")
)

// maxRemoved limits how many canaries from earlier configurations a Set remembers.
const maxRemoved = 64

// Set holds a node's canaries. The zero value is empty. Save a Set as JSON to preserve it across a restart. Call
// Configure before any other method. A Set is not safe for concurrent use.
type Set struct {
	Current []*progress `json:"current"` // in the order of the routes
	// Removed remembers the canaries that were removed from the configuration, newest last. If such a canary is added
	// again, it starts with a higher Version.Run. This matters if a peer missed both edits and still has the canary's
	// old state: the higher Run makes the new state win.
	Removed []removed `json:"removed,omitempty"`

	events  []terms.Event
	changed bool
}

// progress is this node's state for one canary.
type progress struct {
	ID       string                `json:"id"`
	Decision Decision              `json:"decision"`
	Since    time.Time             `json:"since"`          // when this node adopted the decision
	Base     *stats.CanaryOutcomes `json:"base,omitempty"` // the workers' counters at that time; nil until they are read

	config           *config.Promote
	own, total       stats.CanaryOutcomes // outcomes in the current period, on this node and on all nodes
	decider, waiting string
}

type removed struct {
	ID string `json:"id"`
	Decision
	Retained bool `json:"retained,omitempty"` // see Retain
}

// Counts holds one node's request counters for one comparison period.
type Counts struct {
	Period   Version              `json:"period"`
	Outcomes stats.CanaryOutcomes `json:"outcomes"`
}

// Peer holds the counts that another node published, keyed by config.Promote.ID.
type Peer struct {
	Name   string
	Alive  bool
	Counts map[string]Counts
}

// Observed is the input of Judge.
type Observed struct {
	Now     time.Time
	Self    string
	Peers   []Peer
	Joining bool // the node has just started, so Peers may be incomplete
	// Backends returns how many of a pool's backends can take requests, and how many are failing their health check.
	Backends func(pool string) (usable, down int)
}

// Judge compares each canary with its stable pool. If this is the deciding node, it also raises the canary's share of
// the traffic or rolls the canary back, as the result requires.
func (s *Set) Judge(o Observed) {
	for _, c := range s.Current {
		if !c.Decision.isOpen() {
			continue
		}
		canary, stable := successes(&c.total.Canary), successes(&c.total.Stable)
		lacking := c.collect(o)
		onlyStable := successes(&c.total.Stable) > stable && successes(&c.total.Canary) == canary
		var next Decision
		next, c.waiting = c.judge(o, lacking, onlyStable)
		if c.decider == o.Self {
			s.adopt(c, next, o.Now)
		}
	}
}

// collect adds up all nodes' counts for the current period, including nodes that have since died, and selects the node
// that decides. It returns the name of a live node that has published no counts for this period yet, or "".
func (c *progress) collect(o Observed) (lacking string) {
	c.total, c.decider = c.own, o.Self
	for _, p := range o.Peers {
		counts, ok := p.Counts[c.ID]
		if !ok {
			continue
		}
		if p.Alive {
			c.decider = min(c.decider, p.Name)
		}
		if counts.Period == c.Decision.Version {
			c.total = c.total.Plus(counts.Outcomes)
		} else if p.Alive {
			lacking = p.Name
		}
	}
	return lacking
}

// judge returns the next decision. If it cannot decide yet, it returns the current decision, and says in `waiting` what
// is missing.
//
// onlyStable is true if, since the last call, the stable pool has served requests successfully and the canary has not.
// judge requires this evidence before it rolls back for failed health checks. The checks alone might be failing because
// of this node's own network.
func (c *progress) judge(o Observed, lacking string, onlyStable bool) (next Decision, waiting string) {
	p, d := c.config, c.Decision
	canary, stable := results(&c.total.Canary), results(&c.total.Stable)
	left, requests := p.After-o.Now.Sub(c.Since), min(canary.Requests, stable.Requests)
	excess, certain := compare(p, &c.total, left <= 0 && requests >= uint64(p.Requests))
	usable, down := o.Backends(p.Canary)
	stableUsable, _ := o.Backends(p.Stable)
	at := "at " + percent(d.share(p)) + ", "
	switch {
	case o.Joining:
		return d, "the other nodes"
	case certain:
		return d.failed(at+excess, o.Now), ""
	case usable == 0 && down > 0 && stableUsable > 0 && onlyStable && (canary.Requests > canary.Errors || d.Periods > 0):
		return d.failed(at+"all backends failed their health checks", o.Now), ""
	case usable == 0:
		return d, "a usable backend"
	case left > 0:
		return d, (left + time.Second - 1).Truncate(time.Second).String()
	case requests < uint64(p.Requests):
		return d, fmt.Sprintf("requests: %d of %d", requests, p.Requests)
	case lacking != "":
		return d, "the counts of node " + lacking
	case excess != "":
		return d, "a clear result: " + excess
	// At least half of the canary's requests fail, yet it is within the limits, so the stable pool must be failing too.
	// A fault that affects both pools hides any difference between them, so wait.
	case 2*canary.Errors >= canary.Requests:
		return d, "more successful than failed requests"
	}
	return d.passed(p, fmt.Sprintf("%s%d of %d requests failed and the p95 latency was %s; in %s, %d of %d and %s",
		at, canary.Errors, canary.Requests, canary.P95, p.Stable, stable.Errors, stable.Requests, stable.P95)), ""
}

// adopt switches to decision d and starts a new counting period, if d wins over the current decision.
func (s *Set) adopt(c *progress, d Decision, now time.Time) {
	old := c.Decision
	d = old.merge(d)
	if d.equal(old) {
		return
	}
	*c = progress{ID: c.ID, Decision: d, Since: now, config: c.config, decider: c.decider}
	s.changed = true
	repeated := old.Run == d.Run && old.rollbacks() == 1 && old.Event == d.Event
	old.Periods = d.Periods
	if old.Compare(d) != 0 && !repeated {
		s.report(c)
	}
}

func (s *Set) report(c *progress) {
	detail := "gets " + percent(c.Decision.share(c.config)) + " of the requests"
	if c.Decision.Reason != "" {
		detail += ": " + c.Decision.Reason
	}
	s.events = append(s.events, terms.Event{Kind: c.Decision.Event, Subject: "canary " + c.config.Canary, Detail: detail})
}

// Configure starts the canaries that are new in a configuration, and removes the canaries that are no longer in it.
func (s *Set) Configure(all []*config.Promote, now time.Time) {
	old := s.Current
	s.Current = nil
	for _, p := range all {
		if i := slices.IndexFunc(old, func(c *progress) bool { return c.ID == p.ID }); i >= 0 {
			old[i].config = p
			s.Current = append(s.Current, old[i])
			continue
		}
		c := &progress{ID: p.ID, Decision: start(0, nil), Since: now, Base: new(stats.CanaryOutcomes), config: p}
		for _, r := range s.Removed {
			if r.ID == p.ID && r.Retained {
				c.Decision, c.Base = r.Decision, nil
			} else if r.ID == p.ID {
				c.Decision, c.Base = start(r.Run+1, r.Rollbacks), nil
			}
		}
		s.Current, s.changed = append(s.Current, c), true
		s.report(c)
	}
	for _, c := range old {
		if !slices.Contains(s.Current, c) {
			s.Removed, s.changed = append(s.Removed, removed{ID: c.ID, Decision: c.Decision}), true
		}
	}
	s.Removed = s.Removed[max(0, len(s.Removed)-maxRemoved):]
}

// Retain marks each canary that was removed from this node's configuration but still exists on a peer. If a marked
// canary is added again, Configure continues from its earlier state. Starting afresh would restart the canary on all
// nodes.
func (s *Set) Retain(peers map[string]map[string]Decision) {
	for i := range s.Removed {
		r, retained := &s.Removed[i], false
		for _, theirs := range peers {
			_, has := theirs[r.ID]
			retained = retained || has
		}
		s.changed = s.changed || retained != r.Retained
		r.Retained = retained
	}
}

// Merge takes another node's decisions, and adopts each one that wins over this node's decision for the same canary.
func (s *Set) Merge(decisions map[string]Decision, now time.Time) {
	for _, c := range s.Current {
		if d, ok := decisions[c.ID]; ok {
			s.adopt(c, d, now)
		}
	}
}

// Command turns an operator's command into a decision. Pass the result to Merge to apply it.
func (s *Set) Command(o api.CanaryCommand, by string, now time.Time) (map[string]Decision, error) {
	for _, c := range s.Current {
		if c.config.Canary == o.Pool {
			d, err := c.Decision.commanded(o.Action, by, now)
			return map[string]Decision{c.ID: d}, err
		}
	}
	return nil, fmt.Errorf("%w %q", ErrUnknown, o.Pool)
}

// Preview returns the share that a canary would have after a command, keyed as in Snapshot.Shares. It fails as Command does.
func (s *Set) Preview(o api.CanaryCommand) (map[string]float64, error) {
	decisions, err := s.Command(o, "", time.Time{})
	shares := map[string]float64{}
	for _, c := range s.Current {
		if d, ok := decisions[c.ID]; ok {
			shares[c.ID] = d.share(c.config)
		}
	}
	return shares, err
}

// Count updates this node's counts from stats.Stats.Canaries. The first call in a period records the counters as a
// baseline, so the counts start at zero. The baseline is reset if the counters fall below it, as after a reboot.
func (s *Set) Count(counters map[string]stats.CanaryOutcomes) {
	for _, c := range s.Current {
		if !c.Decision.isOpen() {
			continue
		}
		now := counters[c.ID]
		c.own = now
		if c.Base == nil || !subtract(&c.own.Canary, &c.Base.Canary) || !subtract(&c.own.Stable, &c.Base.Stable) {
			c.Base, c.own, s.changed = &now, stats.CanaryOutcomes{}, true
		}
	}
}

// Comparing reports whether any canary is still being compared with its stable pool. If so, the caller must keep
// calling Count and Judge. `uncounted` is true if one of those canaries has begun a new period, and still needs a call
// to Count to record its baseline.
func (s *Set) Comparing() (some, uncounted bool) {
	for _, c := range s.Current {
		if c.Decision.isOpen() {
			some, uncounted = true, uncounted || c.Base == nil
		}
	}
	return some, uncounted
}

// TakeChanges returns the events since the last call, and whether the Set needs to be saved again.
func (s *Set) TakeChanges() (events []terms.Event, changed bool) {
	events, changed = s.events, s.changed
	s.events, s.changed = nil, false
	return events, changed
}

// Snapshot is a copy of the state of a Set. The keys are values of config.Promote.ID.
type Snapshot struct {
	Shares    map[string]float64 // each canary's share of the traffic, for the workers
	Decisions map[string]Decision
	Counts    map[string]Counts // only for canaries that are still being compared
	Status    []api.Canary      // in the order of the routes
}

// Snapshot returns the current state.
func (s *Set) Snapshot() *Snapshot {
	out := &Snapshot{map[string]float64{}, map[string]Decision{}, map[string]Counts{}, []api.Canary{}}
	for _, c := range s.Current {
		p, d := c.config, c.Decision
		out.Shares[c.ID], out.Decisions[c.ID] = d.share(p), d
		status := api.Canary{
			Pool: p.Canary, Stable: p.Stable, State: d.State, Share: d.share(p), Since: c.Since,
			Reason: d.Reason, Failed: d.Event == eventFailed,
			Results: results(&c.total.Canary), StableResults: results(&c.total.Stable),
		}
		if d.isOpen() {
			out.Counts[c.ID], status.Decider = Counts{d.Version, c.own}, c.decider
		}
		if d.State == api.CanaryRunning {
			status.Waiting = c.waiting
		}
		out.Status = append(out.Status, status)
	}
	return out
}
