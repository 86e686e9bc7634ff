package override

import (
	"context"
	"maps"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/terms"
)

const listSize = 16 << 10 // maximum bytes for each list of backends in a report

var reportTopic = gossip.Topic[report]{Spec: gossip.OverridesApplied}

// report is the record in which a node publishes the overrides that its workers and fast path have applied.
type report struct {
	// Applied has an entry for each lbd process that has issued commands. The value is the sequence number of the last
	// change from that process that this node has applied.
	Applied map[string]uint64       `json:"applied"`
	Busy    map[terms.BackendID]int `json:"busy,omitempty"`   // requests left on each drained backend
	More    bool                    `json:"more,omitempty"`   // Busy is incomplete
	Absent  []terms.BackendID       `json:"absent,omitempty"` // backends that have marks but are not in the node's configuration

	Aborted    map[terms.BackendID]int `json:"aborted,omitempty"`    // see Counts
	Unfinished map[terms.BackendID]int `json:"unfinished,omitempty"` // see Counts
}

// peer is another node that has not left the cluster.
type peer struct {
	name   string
	alive  bool
	report report
}

// publishReport publishes the report for s, and returns true if that report is final. A report is final once no drained
// backend is busy.
func (c *Controller) publishReport(ctx context.Context, s *State) (final bool) {
	counts, err := c.opts.Count(ctx)
	if err != nil {
		return false
	}
	own := newReport(s.replica, counts)
	c.reported.Store(&own)
	if s.replica.hasEnding() {
		c.Wake() // a removed backend may have become empty
	}
	if c.opts.Cluster != nil {
		if err := reportTopic.Publish(c.opts.Cluster, own); err != nil {
			c.opts.Log.Error("confirm the overrides of backends", "err", err)
		}
	}
	return len(counts.Busy) == 0
}

func newReport(r replica, counts Counts) report {
	out := report{Applied: map[string]uint64{}, Busy: fittingCounts(counts.Busy), Aborted: fittingCounts(counts.Aborted),
		Unfinished: fittingCounts(counts.Unfinished)}
	for name, w := range r.Table.Writers {
		out.Applied[name] = w.Last
	}
	for id, b := range r.Backends {
		if b.Absent {
			out.Absent = append(out.Absent, id)
		}
	}
	out.Absent, out.More = fitting(out.Absent), len(out.Busy) < len(counts.Busy)
	return out
}

func fittingCounts(all map[terms.BackendID]int) map[terms.BackendID]int {
	some := map[terms.BackendID]int{}
	for _, id := range fitting(slices.Collect(maps.Keys(all))) {
		some[id] = all[id]
	}
	return some
}

// fitting sorts the backends by name, and returns as many as fit into listSize.
func fitting(all []terms.BackendID) []terms.BackendID {
	slices.SortFunc(all, terms.BackendID.Compare)
	size := 0
	for i, id := range all {
		size += len(id.Pool) + len(id.Address) + 40
		if size > listSize {
			return all[:i]
		}
	}
	return all
}

func (r report) has(d dot) bool { return d.Number <= r.Applied[d.Writer] }

// isDoneWith reports whether the node has applied the marks of a backend, and has no requests left there.
func (r report) isDoneWith(id terms.BackendID, marks []dot) bool {
	_, isBusy := r.Busy[id]
	return !isBusy && !r.More && !slices.ContainsFunc(marks, func(d dot) bool { return !r.has(d) })
}

func (c *Controller) peers() (all []peer) {
	if c.opts.Cluster == nil {
		return nil
	}
	reports := gossip.ByMember(reportTopic.Read(c.opts.Cluster))
	for _, p := range c.opts.Cluster.Roster() {
		if p.Self || p.State == api.PeerLeft {
			continue
		}
		all = append(all, peer{name: p.Name, alive: p.State == api.PeerAlive, report: reports[p.Name]})
	}
	return all
}

// Confirmations returns the other nodes that have not yet confirmed a command, split into live (pending) and
// unreachable nodes.
func (c *Controller) Confirmations(r Receipt) (pending, unreachable []string) {
	for _, p := range c.peers() {
		switch {
		case p.report.has(r.dot):
		case p.alive:
			pending = append(pending, p.name)
		default:
			unreachable = append(unreachable, p.name)
		}
	}
	return pending, unreachable
}

// Progress returns the state of a backend's drain on every node, starting with this node.
func (c *Controller) Progress(ctx context.Context, id terms.BackendID) []api.DrainProgress {
	s, self := c.State(), peer{name: c.opts.Node, alive: true}
	if counts, err := c.opts.Count(ctx); err == nil {
		self.report = newReport(s.replica, Counts{})
		self.report.Busy, self.report.Aborted, self.report.Unfinished = counts.Busy, counts.Aborted, counts.Unfinished
	}
	t := s.replica.Table
	t.Marks = slices.DeleteFunc(slices.Clone(t.Marks), func(m mark) bool { return m.ID != id || m.Kind == weight })
	var all []api.DrainProgress
	for _, p := range append([]peer{self}, c.peers()...) {
		all = append(all, t.progress(p, id))
	}
	return all
}

// progress returns the state of a backend's drain on one node. t must contain only that backend's drain and disable
// marks.
func (t table) progress(p peer, id terms.BackendID) api.DrainProgress {
	marks := t.on(p.name)
	confirmed := slices.ContainsFunc(marks, func(m mark) bool { return p.report.has(m.dot) })
	// Do not count the drain as confirmed if the peer has applied a command that this node has not received yet. That
	// command may have cancelled the drain.
	for name, last := range p.report.Applied {
		confirmed = confirmed && t.received(dot{name, last})
	}
	active, busy := p.report.Busy[id]
	out := api.DrainProgress{Node: p.name, State: api.DrainEmpty, Aborted: p.report.Aborted[id], Unfinished: p.report.Unfinished[id]}
	switch {
	case !p.alive:
		out.State = api.DrainUnreachable
	case len(marks) == 0:
		out.State = api.DrainNone
	case !confirmed || !busy && p.report.More:
		out.State = api.DrainPending
	case busy:
		out.State, out.Active = api.DrainBusy, active
	}
	return out
}
