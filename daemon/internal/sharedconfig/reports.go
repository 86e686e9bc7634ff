package sharedconfig

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// Report is the result of a node's last comparison with the store. Reports are kept in the store, because gossip would
// send each report to every node.
type Report struct {
	Incarnation uint64         `json:"incarnation"` // the store's incarnation
	Seen        state.Revision `json:"seen"`        // the head revision that the node saw
	Runs        state.Revision `json:"runs,omitzero"`
	Independent bool           `json:"independent,omitempty"`
	Error       string         `json:"error,omitempty"`   // why the node cannot apply Seen
	Removed     bool           `json:"removed,omitempty"` // an operator has removed the node from the cluster

	Registered   *registered.Version `json:"registered,omitempty"`   // the list in use; nil in the report of an earlier release
	Unregistered string              `json:"unregistered,omitempty"` // see State.Unregistered

	written int64 // etcd's ModRevision of the report
}

// report writes this node's Report to the store, if the Report has changed.
func (f *follower) report(ctx context.Context, v view) error {
	own := f.opts.Local()
	r := Report{Incarnation: v.incarnation, Seen: v.head.Revision, Runs: own.Revision, Independent: !own.Follows(v.head.Revision)}
	if r.Runs.Unrelated(r.Seen) {
		r.Runs = state.Revision{}
	}
	r.Removed, r.Registered, r.Unregistered = f.removed.Load(), &own.Registered.Version, f.unregistered
	if f.drift != nil {
		r.Error = f.drift.Text
	}
	if encode(r) == string(v.report) {
		return nil
	}
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), requestTime)
	defer cancel()
	if _, err := v.client.Put(ctx, f.keys.node(f.opts.Node), encode(r)); err != nil {
		return noQuorum(err)
	}
	return nil
}

// Remove marks a node's report as Removed when an operator takes the node out of the cluster. The mark lasts until the
// node next starts. A failure is only logged, because a node may leave while there is no quorum.
func (r *Replica) Remove(ctx context.Context, name string) {
	if name == r.opts.Node {
		r.removed.Store(true)
		// Run may be writing a report without the mark at this moment, so make it write the report again.
		r.Wake()
	}
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), 2*requestTime)
	defer cancel()
	err := r.checkQuorum(ctx)
	if err == nil {
		err = r.markRemoved(ctx, r.keys.node(name))
	}
	if err != nil && !errors.Is(err, api.ErrNoStore) {
		r.opts.Log.Warn("record the removal of a node in the store", "node", name, "err", err)
	}
}

func (r *Replica) markRemoved(ctx context.Context, key string) error {
	to, found, err := r.get(ctx, clientv3.OpGet(key))
	if err != nil || len(found[0]) == 0 {
		return err
	}
	var report Report
	if err := decode(found[0][0], &report); err != nil {
		return err
	}
	report.Removed = true
	unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", found[0][0].ModRevision)
	_, err = to.client.Txn(ctx).If(unchanged).Then(clientv3.OpPut(key, encode(report))).Commit()
	return err
}

// Reports returns all nodes' reports, by node name. The reports are read from a single etcd member, so they may be
// slightly out of date.
func (r *Replica) Reports(ctx context.Context) (map[string]Report, error) {
	c, _, err := r.opts.Store.Client()
	if err != nil {
		return nil, noQuorum(err)
	}
	ctx, cancel := context.WithTimeout(ctx, firstTry)
	defer cancel()
	res, err := c.Get(ctx, r.keys.node(""), clientv3.WithPrefix(), clientv3.WithSerializable())
	if err != nil {
		return nil, noQuorum(err)
	}
	all := make(map[string]Report, len(res.Kvs))
	for _, kv := range res.Kvs {
		var one Report
		if err := decode(kv, &one); err != nil {
			return nil, err
		}
		one.written = kv.ModRevision
		all[strings.TrimPrefix(string(kv.Key), r.keys.node(""))] = one
	}
	return all, nil
}

// peerAhead returns the name of a live node whose revision the store has lost, or "". That happens, for example, if a
// voter was restored from an old disk image.
func (r *Replica) peerAhead(v view) string {
	for _, p := range r.opts.Peers() {
		if p.Alive && p.Runs.Compare(v.head.Revision) > 0 && !p.Runs.Unrelated(v.head.Revision) {
			return p.Name
		}
	}
	return ""
}

// unheard looks for a live node that may have a newer shared configuration than the store. In a new or restored store,
// that is possible until the node reports that it has seen the head. The result is the node's name, or "" if there is
// none. Once an edit has been committed to this store, the result is always "".
func (r *Replica) unheard(ctx context.Context, v view) (string, error) {
	if v.head.Exists() && !v.head.Offered && v.head.Incarnation >= v.incarnation {
		return "", nil
	}
	reports, err := r.Reports(ctx)
	if err != nil {
		return "", err
	}
	for _, p := range r.opts.Peers() {
		seen := reports[p.Name].Seen
		heard := reports[p.Name].Incarnation == v.incarnation && seen == v.head.Revision
		if p.Alive && !heard && (p.Holds || p.Starting && v.head.Exists()) {
			return p.Name, nil
		}
	}
	return "", nil
}

// Await waits until every live node has reported a result for the revision, or until ctx ends, and returns the results.
// This node is left out of the results if it has applied the revision.
func (r *Replica) Await(ctx context.Context, revision state.Revision) []api.NodeResult {
	hasOwn := func() bool { return r.opts.Local().Revision.Compare(revision) >= 0 }
	return r.await(ctx, hasOwn, func(p Peer, report Report) api.NodeResult { return verdict(p, report, revision) })
}

// await waits until judge finds no node pending. hasOwn reports whether this node has the change, and so needs no report.
func (r *Replica) await(ctx context.Context, hasOwn func() bool, judge func(Peer, Report) api.NodeResult) []api.NodeResult {
	var all []api.NodeResult
	reports := map[string]Report{}
	complete := func() bool {
		nodes := r.opts.Peers()
		if !hasOwn() {
			nodes = append(nodes, Peer{Name: r.opts.Node, Alive: true})
		}
		all = nil
		for _, p := range nodes {
			all = append(all, judge(p, reports[p.Name]))
		}
		return !slices.ContainsFunc(all, func(v api.NodeResult) bool { return v.State == api.EditPending })
	}
	for {
		if newer, err := r.Reports(ctx); err == nil {
			reports = newer
		}
		if complete() || ctx.Err() != nil || r.watchReports(ctx, reports, complete) {
			break
		}
	}
	r.forgetDeparted(ctx, reports)
	return slices.DeleteFunc(all, func(v api.NodeResult) bool { return v.Node == r.opts.Node && v.State == api.EditApplied })
}

// watchReports adds arriving reports to the given map for up to pollEvery. It returns true as soon as complete() does.
func (r *Replica) watchReports(ctx context.Context, reports map[string]Report, complete func() bool) bool {
	c, _, err := r.opts.Store.Client()
	if err != nil {
		_ = sleep(ctx, pollEvery) // the caller checks ctx
		return false
	}
	s := r.join(c)
	defer s.leave()
	return s.awaitReports(ctx, reports, complete)
}

// forgetDeparted deletes the reports of nodes that gossip no longer lists, once there are maxDeparted such reports. A
// node that rejoins writes its report again.
func (r *Replica) forgetDeparted(ctx context.Context, reports map[string]Report) {
	departed := maps.Clone(reports)
	delete(departed, r.opts.Node)
	for _, p := range r.opts.Peers() {
		delete(departed, p.Name)
	}
	c, _, err := r.opts.Store.Client()
	if err != nil || len(departed) < maxDeparted {
		return
	}
	var ops []clientv3.Op
	for _, name := range slices.Collect(maps.Keys(departed))[:maxDeparted] {
		ops = append(ops, clientv3.OpDelete(r.keys.node(name)))
	}
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	_, _ = c.Txn(ctx).Then(ops...).Commit() // the next edit tries again
}

func verdict(p Peer, r Report, revision state.Revision) api.NodeResult {
	result := func(state, detail string) api.NodeResult {
		return api.NodeResult{Node: p.Name, State: state, Detail: detail}
	}
	seen := r.Seen.Compare(revision) >= 0
	switch {
	case r.Runs.Compare(revision) >= 0:
		return result(api.EditApplied, "")
	case !p.Alive:
		return result(api.EditUnreachable, "the node applies the configuration when it is reachable again")
	case seen && r.Independent:
		return result(api.EditIndependent, "the node uses its own configuration file")
	case seen && r.Error != "":
		return result(api.EditRejected, r.Error)
	case !p.Runs.IsZero():
		return result(api.EditPending, "the node cannot reach the store")
	}
	return result(api.EditPending, "no response yet")
}
