package node

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/cmd/internal/words"
	"github.com/cirque-lb/lb/cmd/lbd/internal/store"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// Parameters for the document that the cluster shares.
const (
	rebuildFirst  = time.Second     // first delay after a document that cannot be built here; it doubles each time
	rebuildMost   = 5 * time.Second // bound of the delay, unless four times the duration of the last attempt is longer
	verdictTime   = 5 * time.Second // how long an edit or a purge waits for the results of other nodes
	statusPart    = "config"        // gossip record with the ConfigStatus of a node
	maxDriftBytes = 600
)

// ConfigStatus is what a node publishes about its configuration, for the status of the
// others.
type ConfigStatus struct {
	Runs     Generation  `json:"runs"`
	Owner    store.Owner `json:"owner"`
	Document Generation  `json:"document,omitzero"` // the edition; zero if the file owns the objects
	Objects  string      `json:"objects"`           // digest of their text
	Drift    *api.Drift  `json:"drift,omitempty"`
	Epoch    uint64      `json:"epoch,omitempty"` // digest of the current epoch
	Trial    bool        `json:"trial,omitempty"` // a change waits for confirmation, and is not shared yet
	Follows  bool        `json:"follows"`         // it applies the document of the cluster

	Alive bool `json:"-"`
}

// replica is the state of the cluster's document on this node. Owned by run.
type replica struct {
	busy      bool
	drift     *api.Drift
	rejected  string // seal of the document in drift
	again     time.Time
	delay     time.Duration // before again
	offered   string        // seal of the last document that this node offered
	published []byte
	lost      []state.Document // waiting to be saved in the history
}

// due reports whether it is time to build a failed document again.
func (r *replica) due(now time.Time) bool {
	return r.drift != nil && !r.busy && !now.Before(r.again)
}

// follows reports whether this node applies the cluster's document: its objects are in a
// document, or its file has none.
func (r running) follows() bool { return r.owner == store.OwnedDocument || !r.fileHasObjects }

// sealed returns the source with a signed edition, if this node created the edition.
func (n *Node) sealed(s source) source {
	if n.o.Cluster != nil && s.owner == store.OwnedDocument && s.edition.Generation.Node == n.booted.Node.Name {
		s.edition.Seal = n.o.Cluster.Seal(state.Document{Edition: s.edition, Text: s.objects}).Seal
	}
	return s
}

// newEdition creates an edition for an edit.
func (n *Node) newEdition(now running, then *running, e edit) {
	then.edition = state.Edition{Generation: then.generation, Time: n.o.Now().UTC(), By: e.By, Action: e.action}
	if before := now.edition.Generation; !before.IsZero() {
		then.edition.Past = append([]Generation{before}, now.edition.Past...)
		then.edition.Past = then.edition.Past[:min(len(then.edition.Past), store.KeptGenerations)]
	}
	then.source = n.sealed(then.source)
}

// replicate offers the document of this node to the cluster, applies a newer one of the
// cluster, outside the loop, and publishes the ConfigStatus. Called by run.
func (n *Node) replicate() {
	c := n.o.Cluster
	if c == nil || n.applied == nil {
		return
	}
	n.offer()
	r := &n.replica
	d, ok := c.Document()
	r.lost = append(r.lost, c.Losses()...)
	r.lost = r.lost[max(0, len(r.lost)-store.KeptGenerations):]
	if r.drift != nil && n.running.edition.Generation.Compare(r.drift.Document) >= 0 {
		r.drift = nil
	}
	if wants := ok && n.wants(d); !r.busy && (wants || len(r.lost) > 0) {
		lost := r.lost
		r.busy, r.lost = true, nil
		n.group.Go(func() {
			n.keepLost(lost, d)
			if wants {
				n.applyDocument(d)
			}
			n.doUnlessStopped(func() { r.busy = false })
		})
	}
	n.publishStatus()
}

// offer offers the document to the cluster, unless it waits for confirmation.
func (n *Node) offer() {
	r := &n.running
	if r.owner != store.OwnedDocument || r.trial != nil || r.edition.Seal == "" || r.edition.Seal == n.replica.offered {
		return
	}
	n.replica.offered = r.edition.Seal
	if err := n.o.Cluster.Offer(state.Document{Edition: r.edition, Text: r.objects}); err != nil {
		n.event(lb.Event{Kind: "config.replication-failed", Subject: r.edition.Generation.String(), Detail: err.Error()})
	}
}

// wants reports whether the cluster's document should be built here now.
func (n *Node) wants(d state.Document) bool {
	r := &n.running
	order := d.Generation.Compare(r.edition.Generation)
	switch {
	case !r.follows() || r.trial != nil:
		return false
	case order < 0 || order == 0 && d.Seal == r.edition.Seal:
		return false
	case n.replica.drift != nil && n.replica.rejected == d.Seal:
		return !n.o.Now().Before(n.replica.again)
	}
	return true
}

// applyDocument makes the cluster's document the running one, or records the drift.
func (n *Node) applyDocument(d state.Document) {
	ctx, cancel := context.WithTimeout(context.Background(), applyTime)
	defer cancel()
	began := n.o.Now()
	_, err := n.change(ctx, edit{action: fmt.Sprintf("%s on %s", d.Action, d.Generation.Node), ChangeOptions: api.ChangeOptions{By: d.By}, from: &d, next: func(now running) (source, error) {
		next := now.source
		next.owner, next.objects, next.edited, next.edition = store.OwnedDocument, d.Text, "document "+d.Generation.String(), d.Edition
		return next, nil
	}})
	n.doUnlessStopped(func() {
		r := &n.replica
		if err == nil {
			r.drift, r.rejected = nil, ""
			return
		}
		fresh := r.rejected != d.Seal
		r.drift, r.rejected = &api.Drift{Document: d.Generation, Text: driftText(err)}, d.Seal
		r.tryAgain(fresh, began, n.o.Now())
		if fresh {
			n.event(lb.Event{Kind: "config.drift", Subject: d.Generation.String(), Detail: fmt.Sprintf("this node cannot apply the document, so generation %s stays in use: %s", n.running.generation, firstLine(r.drift.Text))})
		}
	})
}

// tryAgain sets the time of the next attempt: soon at first, because the cause may be
// temporary, and then less often.
func (r *replica) tryAgain(fresh bool, began, now time.Time) {
	r.delay = min(2*r.delay, rebuildMost)
	if fresh {
		r.delay = rebuildFirst
	}
	r.again = now.Add(max(r.delay, 4*now.Sub(began)))
}

// driftText returns the error without its last sentence about the running configuration.
func driftText(err error) string {
	text, _, _ := strings.Cut(api.Public(err), " The running configuration")
	return strings.TrimSpace(text[:min(len(text), maxDriftBytes)])
}

// keepLost saves edits that lost to a concurrent one.
func (n *Node) keepLost(all []state.Document, to state.Document) {
	if len(all) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), applyTime)
	defer cancel()
	if n.changes.acquire(ctx) != nil {
		return // too many changes wait
	}
	defer n.changes.release()
	for _, d := range all {
		n.keepLoss(d, to.Generation)
		n.keepBranch(d, to)
	}
}

// keepBranch marks the earlier edits on which a lost edit is based as lost.
func (n *Node) keepBranch(d, to state.Document) {
	for _, g := range d.Past {
		if slices.Contains(to.Past, g) {
			return // common history of both edits
		}
		r, err := n.store.Read(g)
		if err != nil || !r.Lost.IsZero() || r.Edition.Generation != g {
			continue
		}
		r.Lost = to.Generation
		if err := n.store.Keep(r); err != nil {
			n.log.Warn("mark an edit as replaced", "generation", g, "err", err)
		}
	}
}

func (n *Node) keepLoss(d state.Document, to Generation) {
	r, err := n.store.Read(d.Generation)
	if err == nil && !r.Lost.IsZero() {
		return // recorded before a restart
	}
	if err != nil {
		now := n.snapshot.Load().running
		r = store.Record{Generation: d.Generation, Time: d.Time, By: d.By, Action: d.Action, Owner: store.OwnedDocument,
			File: now.file, Settings: string(now.settings), Objects: string(d.Text), Edition: d.Edition}
	}
	r.Lost = to
	err = n.store.Keep(r)
	detail := fmt.Sprintf("%s by %s was replaced by the concurrent edit %s; `lbctl config show %s` prints the replaced text", r.Action, r.By, to, d.Generation)
	if err != nil {
		detail = fmt.Sprintf("%s by %s was replaced by the concurrent edit %s and cannot be saved in the history: %v", r.Action, r.By, to, err)
	}
	n.event(lb.Event{Kind: "config.replaced", Subject: d.Generation.String(), Detail: detail})
}

// publishStatus publishes the ConfigStatus after a change.
func (n *Node) publishStatus() {
	r := &n.running
	s := ConfigStatus{Runs: r.generation, Owner: r.owner, Objects: r.objectsDigest, Drift: n.replica.drift, Trial: r.trial != nil, Follows: r.follows()}
	if r.owner == store.OwnedDocument {
		s.Document = r.edition.Generation
	}
	if epochs := n.o.Cluster.Epochs(); len(epochs) > 0 {
		s.Epoch = epochs[0].Digest()
	}
	body, err := json.Marshal(s)
	if err != nil || bytes.Equal(body, n.replica.published) {
		return
	}
	if err := n.o.Cluster.Publish(statusPart, body, true); err != nil {
		n.log.Error("publish the state of this node", "err", err)
		return
	}
	n.replica.published = body
}

// configStatuses returns the ConfigStatus of every node, by name.
func configStatuses(c Cluster) map[string]ConfigStatus {
	all := map[string]ConfigStatus{}
	for _, s := range c.Records(statusPart) {
		var one ConfigStatus
		if json.Unmarshal(s.Body, &one) == nil {
			one.Alive = s.Alive
			all[s.Member] = one
		}
	}
	return all
}

// ahead returns the greatest counter that any node has, so that a new edit of this node
// wins over all known ones.
func (n *Node) ahead(counter uint64) uint64 {
	if n.o.Cluster == nil {
		return counter
	}
	counter = max(counter, n.o.Cluster.Counter())
	for _, s := range configStatuses(n.o.Cluster) {
		if s.Runs.Counter < 1<<62 {
			counter = max(counter, s.Runs.Counter)
		}
	}
	return counter
}

// await returns the results of the other nodes when none of them may still change, or after
// verdictTime.
func (n *Node) await(ctx context.Context, results func() (all []api.NodeResult, waits bool)) []api.NodeResult {
	ctx, cancel := context.WithTimeout(ctx, verdictTime)
	defer cancel()
	again := time.NewTicker(20 * time.Millisecond)
	defer again.Stop()
	for {
		all, waits := results()
		if !waits {
			return all
		}
		select {
		case <-ctx.Done():
			return all
		case <-n.stopped:
			return all
		case <-again.C:
		}
	}
}

func (n *Node) verdictsNow(g Generation) (all []api.NodeResult, waits bool) {
	statuses := configStatuses(n.o.Cluster)
	for _, p := range n.o.Cluster.Peers() {
		if p.Self || p.State == api.PeerLeft {
			continue
		}
		v := verdict(statuses[p.Name], p.State == api.PeerAlive, g)
		v.Node = p.Name
		waits = waits || v.State == "pending"
		all = append(all, v)
	}
	return all, waits
}

func verdict(s ConfigStatus, here bool, g Generation) api.NodeResult {
	switch {
	case !here:
		return api.NodeResult{State: "unreachable", Detail: "the node applies the document when it is reachable again"}
	case s.Drift != nil && s.Drift.Document.Compare(g) >= 0:
		return api.NodeResult{State: "rejected", Detail: s.Drift.Text}
	case s.Owner == store.OwnedDocument && s.Document.Compare(g) >= 0:
		return api.NodeResult{State: "applied"}
	case s.Trial:
		return api.NodeResult{State: "pending", Detail: fmt.Sprintf("%s is waiting for confirmation on that node", s.Runs)}
	case !s.Follows && !s.Runs.IsZero():
		return api.NodeResult{State: "independent", Detail: "the node uses its own configuration file"}
	}
	return api.NodeResult{State: "pending", Detail: "no response yet"}
}

// documentProblems returns the nodes that cannot build the cluster's document.
func documentProblems(s *Snapshot) []api.Problem {
	var all []api.Problem
	if d := s.Drift; d != nil {
		all = append(all, api.Problem{Subject: "document", Text: fmt.Sprintf("this node cannot apply %s, so %s stays in use: %s", d.Document, s.Generation, firstLine(d.Text)),
			Do: "fix the cause on this node, or edit the document; lbd retries automatically"})
	}
	for _, p := range s.Peers {
		if one := s.ConfigStatuses[p.Name]; !p.Self && one.Alive && one.Drift != nil && len(all) < words.MaxNamed {
			all = append(all, api.Problem{Subject: "node " + p.Name, Text: fmt.Sprintf("cannot apply document %s, so %s stays in use there: %s", one.Drift.Document, one.Runs, firstLine(one.Drift.Text)),
				Do: "fix the cause on that node, or edit the document"})
		}
	}
	return all
}
