package l7

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/l7/internal/balance"
)

// peerSet has the nodes at one time. It never changes.
type peerSet struct {
	sharing state.CacheSharing
	nodes   []*peerNode // the owners of keys, with this node
	peers   []*peerNode // the other nodes, also those that own nothing, and recent members
	owners  *balance.Rendezvous
	tls     *nodeTLS
	former  []formerNodes // before the last changes, the latest first
}

// peerNode is a node of the cluster.
type peerNode struct {
	name        string
	backend     *builtBackend // nil for this node
	unconfirmed atomic.Int32  // messages in a row that failed, of those that every peer must get
	late        atomic.Int32  // messages in a row without an answer, see noteAnswer
	until       time.Duration // loop time until which a former member is a peer; 0 for a member
}

const (
	// formerPeerTime is how long a node stays a peer after it has left the members. A supervisor that has restarted
	// needs some seconds to find the others again, and they serve meanwhile.
	formerPeerTime = 30 * time.Second
	// maxFormerNodes is how many changes of the members a set remembers.
	maxFormerNodes = 4
	// maxLateAnswers in a row make the other nodes avoid a node, until it is tried again.
	maxLateAnswers = 3
)

func newPeerSet(en *engine, s *state.CacheSharing) (*peerSet, error) {
	secure, err := newNodeTLS(s.Secrets)
	if err != nil {
		return nil, err
	}
	c := &peerSet{sharing: *s, tls: secure}
	pool := newPeerPool(&nodesPool)
	var candidates []balance.Candidate
	for i, n := range slices.Concat(s.Nodes, s.Others) {
		node := &peerNode{name: n.Name}
		if n.Name != s.Self {
			if node.backend, err = en.addPeerBackend(pool, n, secure.client, secure.digest); err != nil {
				return nil, err
			}
			c.peers = append(c.peers, node)
		}
		if i < len(s.Nodes) {
			c.nodes = append(c.nodes, node)
			candidates = append(candidates, balance.Candidate{Name: n.Name, Weight: n.Weight})
		}
	}
	c.owners = balance.NewRendezvous(candidates)
	return c, nil
}

// ownerOf returns the owner of a key, or nil if there is none.
func (c *peerSet) ownerOf(key []byte) *peerNode {
	if i := c.owners.Pick(balance.Hash(key)); i >= 0 {
		return c.nodes[i]
	}
	return nil
}

// backends returns the other nodes, with the owners before the last changes. c may be nil.
func (c *peerSet) backends() (all []*builtBackend) {
	if c == nil {
		return nil
	}
	groups := [][]*peerNode{c.peers}
	for _, f := range c.former {
		groups = append(groups, f.nodes)
	}
	for _, n := range slices.Concat(groups...) {
		if n.backend != nil {
			all = append(all, n.backend)
		}
	}
	return all
}

// reachability returns the record of the connections to another node.
func (n *peerNode) reachability() *reachability { return &n.backend.endpoint.reachability }

// keepFormerPeers adds the peers of old that are no members any more, for formerPeerTime.
func (c *peerSet) keepFormerPeers(old *peerSet, now time.Duration) {
	if old == nil {
		return
	}
	for _, n := range old.peers {
		if n.isPeer(now) && !slices.ContainsFunc(c.peers, func(other *peerNode) bool { return other.name == n.name }) {
			former := &peerNode{name: n.name, backend: n.backend, until: cmp.Or(n.until, now+formerPeerTime)}
			former.unconfirmed.Store(n.unconfirmed.Load())
			c.peers = append(c.peers, former)
		}
	}
}

func (n *peerNode) isPeer(now time.Duration) bool { return n.until == 0 || now < n.until }

// formerNodes are the nodes before a change.
type formerNodes struct {
	nodes   []*peerNode
	owners  *balance.Rendezvous
	endedAt time.Duration // loop time of the change
}

// formerNodes returns the nodes before the changes from old to c.
func (c *peerSet) formerNodes(old *peerSet, now time.Duration) []formerNodes {
	if old == nil { // the worker has just started
		return nil
	}
	former := []formerNodes{{old.nodes, old.owners, now}}
	if len(old.nodes) <= 1 { // this node joins the others, which have counted without it
		former = append(former, c.others(now))
	}
	former = append(former, old.former...)
	return former[:min(len(former), maxFormerNodes)]
}

func (c *peerSet) others(now time.Duration) formerNodes {
	f := formerNodes{endedAt: now}
	var candidates []balance.Candidate
	for i, n := range c.nodes {
		if n.backend != nil {
			f.nodes = append(f.nodes, n)
			candidates = append(candidates, balance.Candidate{Name: n.name, Weight: c.sharing.Nodes[i].Weight})
		}
	}
	f.owners = balance.NewRendezvous(candidates)
	return f
}

// isWorthAsking reports whether the node answers, or is due for another try.
func (n *peerNode) isWorthAsking(now time.Duration) bool {
	r := n.reachability()
	return !r.isAvoided() || r.retryDue(now)
}

// noteAnswer avoids a node that has not answered several times in a row.
func (n *peerNode) noteAnswer(ok bool, now time.Duration) {
	switch r := n.reachability(); {
	case ok:
		n.late.Store(0)
		r.connected()
	case n.late.Add(1) >= maxLateAnswers:
		r.connectFailed(now)
	}
}
