package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/daemon/internal/sharedconfig"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

// verdictTime is how long a command sent by gossip waits for the other nodes' results.
const verdictTime = 5 * time.Second

var statusTopic = gossip.Topic[ConfigStatus]{Spec: gossip.Config}

// ConfigStatus is what a node gossips about its configuration, for the other nodes to show in their status.
//
// The fields Runs, SharedGeneration, Revision and Objects change with every edit, which would cause gossip traffic. A
// node therefore leaves them zero while it can report its revision through the store.
type ConfigStatus struct {
	Runs             Generation     `json:"runs,omitzero"`
	Owner            datadir.Owner  `json:"owner"`
	SharedGeneration Generation     `json:"shared_generation,omitzero"` // zero if the file owns the objects
	Revision         state.Revision `json:"revision,omitzero"`
	Objects          string         `json:"objects,omitempty"` // digest of the objects' text
	Drift            *api.Drift     `json:"drift,omitempty"`
	Epoch            uint64         `json:"epoch,omitempty"` // digest of the current epoch
	// Listens is set if the node runs listeners or services from its own configuration file.
	Listens  bool   `json:"listens,omitempty"`
	Witness  bool   `json:"witness,omitempty"`
	Store    string `json:"store,omitempty"`    // result of storeKind; empty if the file owns the objects
	Adoption uint64 `json:"adoption,omitempty"` // Revision.Adoption of the running revision
	// Newest lets a peer without access to the store learn that it is outdated. When a peer gossips an older revision,
	// this node puts its own revision here. Otherwise the field is zero.
	Newest  state.Revision    `json:"newest,omitzero"`
	Parts   map[string]string `json:"parts,omitempty"`   // digests of what the node read from its disk
	Version string            `json:"version,omitempty"` // of the node's lbd

	// Registered is set together with Runs. NewestRegistered is like Newest, for the registered backends.
	Registered       registered.Version `json:"registered,omitzero"`
	NewestRegistered registered.Version `json:"newest_registered,omitzero"`

	Alive bool `json:"-"`
}

// sharing is the state of the cluster's shared configuration on this node. Owned by the loop in Node.Run.
type sharing struct {
	sharedconfig.State
	published ConfigStatus
}

func (s *sharing) connected() bool { return s.Compared && s.Err == nil }

func (r running) local() sharedconfig.Local {
	l := sharedconfig.Local{Revision: r.revision, Text: r.objects, Files: r.shared, Trial: r.trial != nil, Released: r.released}
	l.Independent, l.Registered = r.owner == datadir.OwnedFile && r.fileHasObjects, r.registered
	if r.isWitness() {
		// A witness must always keep using its own file. A node switches to the shared configuration only if that was
		// adopted in a revision above l.Released, so use a number that no revision can exceed.
		l.Released = math.MaxUint64
	}
	return l
}

// isWitness reports whether the file has `listeners: {}` and no other objects.
func (r running) isWitness() bool {
	c := r.listed
	return r.owner == datadir.OwnedFile && r.fileHasObjects && len(c.Listeners)+len(c.Routes)+len(c.Pools)+len(c.Services) == 0
}

// share reads the replica's state, and publishes any change in this node's ConfigStatus. Called by the loop in
// Node.Run.
func (n *Node) share() {
	if n.opts.Cluster == nil {
		return
	}
	s := &n.sharing
	if n.replica != nil {
		before := s.Drift
		s.State = n.replica.State()
		if s.Drift != nil && (before == nil || before.SharedGeneration != s.Drift.SharedGeneration) {
			n.event(terms.Event{Kind: "config.drift", Subject: s.Drift.SharedGeneration.String(),
				Detail: fmt.Sprintf("this node cannot apply the shared configuration, so generation %s stays in use: %s",
					n.running.name(), firstLine(s.Drift.Text))})
		}
	}
	peers := n.peerStatuses()
	n.compareWithPeers(peers)
	status := ConfigStatus{Owner: n.running.owner, Drift: s.Drift, Witness: n.running.isWitness(), Parts: n.running.parts,
		Listens: n.running.owner == datadir.OwnedFile && n.running.listens(), Version: n.opts.Version}
	if n.replica != nil && n.running.owner == datadir.OwnedShared {
		status.Store, status.Adoption = n.config.storeKind(), n.running.revision.Adoption
	}
	for _, p := range peers {
		if lags(p.Revision, n.running.revision) {
			status.Newest = n.running.revision
		}
		if !p.Revision.IsZero() && p.Registered.Lags(n.running.registered.Version) {
			status.NewestRegistered = n.running.registered.Version
		}
	}
	if !s.connected() || n.running.revision.Generation.IsZero() {
		status = n.running.status(status)
	}
	n.disagreement.follow(status, peers, n.opts.Now())
	if epochs := n.opts.Cluster.Epochs(); len(epochs) > 0 {
		status.Epoch = epochs[0].Digest()
	}
	if reflect.DeepEqual(status, s.published) {
		return
	}
	if err := statusTopic.Publish(n.opts.Cluster, status); err != nil {
		n.log.Error("publish the state of this node", "err", err)
		return
	}
	s.published = status
}

// status returns a copy of s, and fills in the fields that change with each edit.
func (r running) status(s ConfigStatus) ConfigStatus {
	s.Runs, s.Revision, s.Objects, s.Registered = r.name(), r.revision, r.objectsDigest, r.registered.Version
	s.SharedGeneration = cmp.Or(r.revision.Generation, r.revision.Inherited)
	return s
}

// configStatuses returns the ConfigStatus of every node, by name.
func (n *Node) configStatuses() map[string]ConfigStatus {
	all := map[string]ConfigStatus{}
	for _, m := range statusTopic.ReadCached(n.opts.Cluster, &n.observed.statuses) {
		m.Value.Alive = m.Alive
		all[m.Member] = m.Value
	}
	return all
}

// ConfigStatuses returns s.ConfigStatuses, completed with the revisions that the nodes report through the store.
func (n *Node) ConfigStatuses(ctx context.Context, s *Snapshot) map[string]ConfigStatus {
	if n.replica == nil || s.ConfigStatuses == nil {
		return s.ConfigStatuses
	}
	all := maps.Clone(s.ConfigStatuses)
	all[s.Name] = s.running.status(all[s.Name])
	if n.replica.State().Err != nil {
		return all
	}
	reports, _ := n.replica.Reports(ctx) // on an error, the revisions stay unknown
	for name, r := range reports {
		if one, ok := all[name]; ok && one.Runs.IsZero() {
			one.Runs, one.SharedGeneration, one.Revision = r.Runs.Generation, r.Runs.Generation, r.Runs
			if r.Runs == s.running.revision {
				one.Objects = s.running.objectsDigest
			}
			all[name] = one
		}
	}
	return all
}

// documentProblems reports the nodes, including this one, that may lack the newest shared configuration.
func (n *Node) documentProblems(s *Snapshot) []api.Problem {
	all := outdatedProblems(s)
	settled := s.Owner == datadir.OwnedShared && !s.AwaitsSharedConfig || s.Outdated != ""
	if err := n.sharing.Err; settled && err != nil && !errors.Is(err, api.ErrNoStore) {
		all = append(all,
			api.Problem{Subject: "shared configuration", Text: fmt.Sprintf("%s stays in use, and may be outdated: %v", s.Generation, err),
				Do: n.config.quorumHint(), PartOf: []api.Subject{api.SubjectStore}})
	}
	if d := s.Drift; d != nil {
		all = append(all,
			api.Problem{Subject: "shared configuration", Text: fmt.Sprintf("%s cannot be applied on this node, so %s stays in use: %s",
				d.SharedGeneration, s.Generation, firstLine(d.Text)),
				Do: "fix the cause on this node, or edit the shared configuration; lbd retries automatically"})
	}
	if text := n.sharing.Unregistered; text != "" {
		all = append(all, api.Problem{Subject: "shared configuration",
			Text: "has registered backends that this node cannot apply: " + firstLine(text), Do: "check the log; lbd retries automatically"})
	}
	for _, p := range s.Peers {
		if one := s.ConfigStatuses[p.Name]; !p.Self && one.Alive && one.Drift != nil && len(all) < words.MaxNamed {
			all = append(all, api.Problem{Subject: api.AboutNode.Named(p.Name),
				Text: fmt.Sprintf("cannot apply the shared configuration %s, so an older one stays in use there: %s",
					one.Drift.SharedGeneration, firstLine(one.Drift.Text)),
				Do: "fix the cause on that node, or edit the shared configuration"})
		}
	}
	return all
}

// await calls the function `results` repeatedly until that function returns waits == false, or until verdictTime has
// passed. await returns the results of the last call.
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
