package node

import (
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// A node is outdated if it lacks its cluster's current shared configuration. It then leaves the traffic to the nodes
// that are up to date, if there are any. A starting node does so by accepting no connections and delaying its readiness
// (see holdVIPs). A node that is already in service is withdrawn by package readiness.

const (
	holdTime = 3 * time.Second // how long a starting node waits to learn whether it is outdated
	// storeTime is extra time for a starting node to connect to the store. It applies only if a peer is connected.
	storeTime = 7 * time.Second
	// lagTime is how long a serving node may be outdated, for example after an adoption, before it is withdrawn. A node
	// that has failed to apply the shared configuration does not get this grace period.
	lagTime = 5 * time.Second
)

// configFreshness records whether this node's configuration lags behind its cluster's. Owned by the loop in Node.Run.
type configFreshness struct {
	outdated string    // why the node is outdated; empty if the node seems up to date
	since    time.Time // when the node became outdated
	// A starting node waits to learn whether it is outdated. holdUntil is the deadline for that wait. It is reset to
	// zero once the node may accept connections.
	holdUntil time.Time
}

// holdVIPs keeps a starting node from becoming ready too early. The node first needs the edits that it missed while it
// was down. It also needs its first health check results. There is no wait if the previous supervisor's workers are
// still running, because they already carry traffic.
func (n *Node) holdVIPs() {
	if n.opts.Cluster == nil || n.hasAdopted() {
		return
	}
	n.firstChecks.pending = true
	if n.replica != nil {
		n.freshness.holdUntil = n.opts.Now().Add(holdTime)
		n.compareWithPeers(n.peerStatuses())
	}
}

func (n *Node) hasAdopted() bool {
	return slices.ContainsFunc(n.opts.Supervisor.Workers(), func(w api.Worker) bool { return w.Adopted })
}

// peerStatuses returns the ConfigStatus of the other live nodes, by name.
func (n *Node) peerStatuses() map[string]ConfigStatus {
	all := n.configStatuses()
	for name, s := range all {
		if !s.Alive || name == n.booted.Node.Name {
			delete(all, name)
		}
	}
	return all
}

// compareWithPeers works out whether this node is outdated, and releases the startup hold once there is no reason to
// wait.
func (n *Node) compareWithPeers(peers map[string]ConfigStatus) {
	c, now := &n.freshness, n.opts.Now()
	if c.outdated == "" {
		c.since = now
	}
	c.outdated = n.whyOutdated(peers)
	if c.holdUntil.IsZero() {
		return
	}
	unmet := len(peers) == 0 && len(otherSeeds(n.booted.Cluster)) > 0 && !n.running.isWitness()
	unsure := !n.sharing.connected() && (unmet || !n.running.revision.Generation.IsZero())
	serves := func(p api.Peer) bool {
		s := peers[p.Name]
		return p.Ready && p.Weight > 0 && s.Owner == datadir.OwnedShared && s.Drift == nil
	}
	until := c.holdUntil
	if slices.ContainsFunc(n.opts.Cluster.Peers(), func(p api.Peer) bool { return serves(p) && peers[p.Name].Runs.IsZero() }) {
		// A peer is connected to the store, and so does not gossip its revision. This node can learn that revision only
		// from the store, so allow extra time to connect to it.
		until = until.Add(storeTime)
	}
	waits := unsure && now.Before(until) || c.outdated != "" && slices.ContainsFunc(n.opts.Cluster.Peers(), serves)
	if !waits {
		c.holdUntil = time.Time{}
		n.opts.Supervisor.Hold(n.awaitsCachePeers)
	}
}

// whyOutdated returns why this node is outdated, or "". The answer comes from the store if the store is reachable, and
// otherwise from the peers' gossip records.
func (n *Node) whyOutdated(peers map[string]ConfigStatus) string {
	if d := n.sharing.Drift; d != nil {
		return fmt.Sprintf("it cannot apply generation %s of the shared configuration", d.SharedGeneration)
	}
	if n.sharing.connected() || n.replica == nil {
		return ""
	}
	own := n.running.local()
	for _, p := range peers {
		joins := n.running.owner == datadir.OwnedFile && p.Adoption > own.Released
		if joins || lags(own.Revision, p.Revision) || lags(own.Revision, p.Newest) {
			return "other nodes have a newer shared configuration, and it cannot read the store"
		}
		if list := own.Registered.Version; !own.Revision.IsZero() && (list.Lags(p.Registered) || list.Lags(p.NewestRegistered)) {
			return "other nodes have newer registered backends, and it cannot read the store"
		}
	}
	return ""
}

// lags reports whether revision own is older than revision other. It returns false if the two cannot be compared,
// because they are unrelated or because one of them does not come from a store.
func lags(own, other state.Revision) bool {
	return !own.Generation.IsZero() && !other.Generation.IsZero() && !own.Unrelated(other) && own.Compare(other) < 0
}

// outdatedFor returns the reason to withdraw this node for being outdated, or "".
func (n *Node) outdatedFor() string {
	if c := n.freshness; n.sharing.Drift != nil || n.opts.Now().Sub(c.since) >= lagTime {
		return c.outdated
	}
	return ""
}

// outdatedProblems reports a problem if a starting node takes no traffic because its configuration is outdated.
func outdatedProblems(s *Snapshot) []api.Problem {
	if !s.AwaitsSharedConfig || s.Outdated == "" {
		return nil
	}
	p := api.Problem{Subject: api.AboutNode.Named(s.Name), Text: "takes no traffic: " + s.Outdated,
		Do: "fix the cause; the node then becomes ready by itself"}
	if s.Drift == nil { // the only other cause is that the node cannot read the store
		p.PartOf = []api.Subject{api.SubjectStore}
	}
	return []api.Problem{p}
}
