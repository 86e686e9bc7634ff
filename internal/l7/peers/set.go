package peers

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/state"
)

// Set is an immutable snapshot of the cluster's nodes.
type Set struct {
	sharing state.CacheSharing
	Nodes   []*Node // the nodes that own keys, including this node
	Peers   []*Node // all other nodes, including those that own no keys or have recently left
	Owners  *balance.Rendezvous
	tls     *nodeTLS
	Former  []formerNodes // which nodes owned the keys in earlier memberships, newest first
}

// Node is a node of the cluster.
type Node struct {
	Name     string
	Backend  *engine.Backend // nil for this node
	Delivery *Delivery       // tracks failures of the messages that every peer must get
	late     atomic.Int32    // messages in a row without an answer, see NoteAnswer
	// A node that has left the cluster stays in Set.Peers until this loop time. The field is 0 for current members.
	until time.Duration
}

const (
	// formerPeerTime is how long a node stays in Set.Peers after it disappears from the cluster's member list. It may
	// still be serving: a restarted supervisor needs a few seconds to find the other nodes again.
	formerPeerTime = 30 * time.Second
	// MaxFormerNodes is how many earlier memberships Set.Former keeps.
	MaxFormerNodes = 4
	// After maxLateAnswers unanswered messages in a row, a node is avoided until its next retry is due.
	maxLateAnswers = 3
)

func newSet(en *engine.Engine, s *state.CacheSharing) (*Set, error) {
	secure, err := NewNodeTLS(s.Secrets)
	if err != nil {
		return nil, err
	}
	c := &Set{sharing: *s, tls: secure}
	pool := engine.NewPeerPool(&nodesPool)
	var candidates []balance.Candidate
	for i, n := range slices.Concat(s.Nodes, s.Others) {
		node := &Node{Name: n.Name, Delivery: new(Delivery)}
		if n.Name != s.Self {
			node.Backend, err = en.AddPeerBackend(pool, n, secure.Client, secure.digest)
			if err != nil {
				return nil, err
			}
			c.Peers = append(c.Peers, node)
		}
		if i < len(s.Nodes) {
			c.Nodes = append(c.Nodes, node)
			candidates = append(candidates, balance.Candidate{Name: n.Name, Weight: n.Weight})
		}
	}
	c.Owners = balance.NewRendezvous(candidates)
	return c, nil
}

// OwnerOf returns the owner of a key, or nil if there is none.
func (c *Set) OwnerOf(key []byte) *Node {
	if i := c.Owners.Pick(balance.Hash(key)); i >= 0 {
		return c.Nodes[i]
	}
	return nil
}

// backends returns the Backend of every other node, including the former owners in c.Former. c may be nil.
func (c *Set) backends() (all []*engine.Backend) {
	if c == nil {
		return nil
	}
	groups := [][]*Node{c.Peers}
	for _, f := range c.Former {
		groups = append(groups, f.Nodes)
	}
	for _, n := range slices.Concat(groups...) {
		if n.Backend != nil {
			all = append(all, n.Backend)
		}
	}
	return all
}

// Reachability returns the record of whether this node can connect to n.
func (n *Node) Reachability() *engine.Reachability { return &n.Backend.Endpoint.Reachability }

// keepDeliveries copies each peer's Delivery from the previous set, so that a node that is down stays down when other
// nodes join or leave. A node that has rejoined, or has a new address, gets a fresh start.
func (c *Set) keepDeliveries(old *Set) {
	if old == nil {
		return
	}
	for _, n := range c.Peers {
		i := slices.IndexFunc(old.Peers, func(before *Node) bool {
			return before.Name == n.Name && before.until == 0 && before.Backend.Endpoint == n.Backend.Endpoint
		})
		if i >= 0 {
			n.Delivery = old.Peers[i].Delivery
		}
	}
}

// keepFormerPeers carries over the peers that have left the cluster since the previous set, and keeps them for
// formerPeerTime.
func (c *Set) keepFormerPeers(old *Set, now time.Duration) {
	if old == nil {
		return
	}
	for _, n := range old.Peers {
		if n.IsPeer(now) && !slices.ContainsFunc(c.Peers, func(other *Node) bool { return other.Name == n.Name }) {
			c.Peers = append(c.Peers,
				&Node{Name: n.Name, Backend: n.Backend, Delivery: n.Delivery, until: cmp.Or(n.until, now+formerPeerTime)})
		}
	}
}

func (n *Node) IsPeer(now time.Duration) bool { return n.until == 0 || now < n.until }

// formerNodes records which nodes owned the keys before a change in membership.
type formerNodes struct {
	Nodes   []*Node
	Owners  *balance.Rendezvous
	EndedAt time.Duration // loop time of the change
}

// formerNodes computes c.Former when c replaces an older Set. The list starts with the older Set's nodes, and continues
// with old.Former.
func (c *Set) formerNodes(old *Set, now time.Duration) []formerNodes {
	if old == nil { // the worker has just started
		return nil
	}
	former := []formerNodes{{old.Nodes, old.Owners, now}}
	// This node was alone and is joining the cluster. Until now, the other nodes divided the keys among themselves.
	if len(old.Nodes) <= 1 {
		former = append(former, c.others(now))
	}
	former = append(former, old.Former...)
	return former[:min(len(former), MaxFormerNodes)]
}

func (c *Set) others(now time.Duration) formerNodes {
	f := formerNodes{EndedAt: now}
	var candidates []balance.Candidate
	for i, n := range c.Nodes {
		if n.Backend != nil {
			f.Nodes = append(f.Nodes, n)
			candidates = append(candidates, balance.Candidate{Name: n.Name, Weight: c.sharing.Nodes[i].Weight})
		}
	}
	f.Owners = balance.NewRendezvous(candidates)
	return f
}

// IsWorthAsking reports whether the node answers, or is due for another try.
func (n *Node) IsWorthAsking(now time.Duration) bool {
	r := n.Reachability()
	return !r.IsAvoided() || r.RetryDue(now)
}

// NoteAnswer records whether the node answered a message. After maxLateAnswers misses in a row, the node is marked
// unreachable.
func (n *Node) NoteAnswer(ok bool, now time.Duration) {
	switch r := n.Reachability(); {
	case ok:
		n.late.Store(0)
		r.Connected()
	case n.late.Add(1) >= maxLateAnswers:
		r.ConnectFailed(now)
	}
}
