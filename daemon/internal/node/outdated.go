package node

import (
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// A node that lacks the shared configuration of its cluster takes no traffic while another node serves it. A node that
// starts accepts no connections and does not become ready (holdVIPs);
// package readiness withdraws one that is in service.

const (
	holdTime  = 3 * time.Second // how long a node that starts waits to learn whether it lacks the shared configuration
	storeTime = 7 * time.Second // how much longer it waits for a store that its peers can read
	lagTime   = 5 * time.Second // how long a node in service may lack it without an error, as it does after an adoption
)

// currency is the result of comparing this node with its cluster. Owned by run.
type currency struct {
	outdated  string    // why the node lacks the shared configuration; "": nothing indicates that
	since     time.Time // of outdated
	holdUntil time.Time // zero: the node does not wait before it becomes ready
}

// holdVIPs lets a node that was down wait for the edits that it missed and for its first checks, before it becomes ready.
// Adopted workers have traffic, so their node does not wait.
func (n *Node) holdVIPs() {
	if n.o.Cluster == nil || n.hasAdopted() {
		return
	}
	n.firstChecks.pending = true
	if n.replica != nil {
		n.currency.holdUntil = n.o.Now().Add(holdTime)
		n.compareWithPeers(n.peerStatuses())
	}
}

func (n *Node) hasAdopted() bool {
	return slices.ContainsFunc(n.o.Supervisor.Workers(), func(w api.Worker) bool { return w.Adopted })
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

// compareWithPeers updates n.currency.
func (n *Node) compareWithPeers(peers map[string]ConfigStatus) {
	c, now := &n.currency, n.o.Now()
	if c.outdated == "" {
		c.since = now
	}
	if c.outdated = n.whyOutdated(peers); c.holdUntil.IsZero() {
		return
	}
	unmet := len(peers) == 0 && len(otherSeeds(n.booted.Cluster)) > 0 && !n.running.isWitness()
	unsure := !n.sharing.connected() && (unmet || !n.running.revision.Generation.IsZero())
	serves := func(p api.Peer) bool {
		s := peers[p.Name]
		return p.Ready && p.Weight > 0 && s.Owner == datadir.OwnedDocument && s.Drift == nil
	}
	until := c.holdUntil
	if slices.ContainsFunc(n.o.Cluster.Peers(), func(p api.Peer) bool { return serves(p) && peers[p.Name].Runs.IsZero() }) {
		until = until.Add(storeTime) // such a peer reports its revision only in the store
	}
	waits := unsure && now.Before(until) || c.outdated != "" && slices.ContainsFunc(n.o.Cluster.Peers(), serves)
	if !waits {
		c.holdUntil = time.Time{}
		n.o.Supervisor.Hold(false)
	}
}

// whyOutdated uses the store, or else the records of the other nodes.
func (n *Node) whyOutdated(peers map[string]ConfigStatus) string {
	if d := n.sharing.Drift; d != nil {
		return fmt.Sprintf("it cannot apply generation %s of the shared configuration", d.Document)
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
	}
	return ""
}

// lags reports whether a store has ordered both revisions, and own is the older one.
func lags(own, other state.Revision) bool {
	return !own.Generation.IsZero() && !other.Generation.IsZero() && !own.Unrelated(other) && own.Compare(other) < 0
}

// outdatedFor returns the reason for a withdrawal; "": there is none.
func (n *Node) outdatedFor() string {
	if c := n.currency; n.sharing.Drift != nil || n.o.Now().Sub(c.since) >= lagTime {
		return c.outdated
	}
	return ""
}

// outdatedProblems explains why a node that has started is not ready.
func outdatedProblems(s *Snapshot) []api.Problem {
	if !s.AwaitsDocument || s.Outdated == "" {
		return nil
	}
	return []api.Problem{{Subject: "node " + s.Name, Text: "takes no traffic: " + s.Outdated,
		Do: "fix the cause; the node then becomes ready by itself"}}
}
