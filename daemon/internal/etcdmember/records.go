package etcdmember

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/gossip"
)

var topic = gossip.Topic[record]{Spec: gossip.Store}

// A record is what a node gossips about the store. In normal operation only the records of member nodes change.
type record struct {
	Store    identity       `json:"store,omitzero"`
	Claim    identity       `json:"claim,omitzero"` // the store that the node is about to start
	Address  netip.AddrPort `json:"address"`        // the node's gossip address
	Spare    bool           `json:"spare,omitempty"`
	Leaving  bool           `json:"leaving,omitempty"`
	Member   uint64         `json:"member,omitempty"` // ID of the member whose data the node holds
	Lost     uint64         `json:"lost,omitempty"`   // ID of the member that the node should run, but cannot
	Running  bool           `json:"running,omitempty"`
	Serving  bool           `json:"serving,omitempty"` // the node's member is a voter and reaches a quorum
	Leader   bool           `json:"leader,omitempty"`
	Outdated bool           `json:"outdated,omitempty"` // the node's member is waiting for its turn to restart
	Roster   roster         `json:"roster,omitzero"`
}

// An identity names a store.
type identity struct {
	ID          int64  `json:"id"`                   // when the store was created, in Unix nanoseconds
	Recoveries  uint64 `json:"recoveries,omitempty"` // the number of recoveries that led to this store
	Incarnation uint64 `json:"incarnation"`
	Origin      int64  `json:"origin,omitempty"` // for a recovered store, the ID of the original store
	// Since is when the store first appeared in this cluster. Normally that is when the original store was created. If
	// a node brought the store from another cluster, it is the time of that move.
	Since int64 `json:"since,omitempty"`
}

func (i identity) exists() bool { return i.ID != 0 }
func (i identity) name() string { return fmt.Sprintf("store-%x", i.ID) }

// precedence is positive if store a should replace store b. A recovered store replaces its predecessors. If the stores
// are unrelated, the store that has been in this cluster longer wins.
func precedence(a, b identity) int {
	if a.Origin != b.Origin {
		return cmp.Or(cmp.Compare(b.Since, a.Since), cmp.Compare(b.Origin, a.Origin))
	}
	return cmp.Or(cmp.Compare(a.Recoveries, b.Recoveries), cmp.Compare(b.ID, a.ID))
}

// merge returns whichever of the two stores has precedence.
func merge(a, b identity) identity {
	if !a.exists() || b.exists() && precedence(b, a) > 0 {
		a, b = b, a
	}
	return supersede(a, b)
}

// supersede returns the identity to use when store `a` replaces store `b`. If they are different stores, it raises
// a.Incarnation above b.Incarnation, so that no node sees two stores with the same number.
func supersede(a, b identity) identity {
	if b.exists() && a.ID != b.ID {
		b.Incarnation++
	}
	if b.exists() && a.Origin == b.Origin {
		a.Since = min(a.Since, b.Since)
	}
	a.Incarnation = max(a.Incarnation, b.Incarnation)
	return a
}

// rivals reports whether two stores compete because the newer one was created in this cluster without knowledge of the
// older one. For example, most nodes were reinstalled and created a new store while the last node of the old store was
// down. In such a case, the older store is not always the right one to keep.
func rivals(a, b identity) bool {
	if precedence(a, b) > 0 {
		a, b = b, a
	}
	return a.exists() && b.exists() && a.ID != b.ID && a.Origin != b.Origin && a.Since == a.Origin
}

// choose decides whether this node stays with its own store or switches to the other one. Normally precedence decides.
// For stores that were created independently (see rivals), these rules apply instead:
//   - If the older store is in use, it wins.
//   - Otherwise the node switches only to a store that still has most of its voters. That store must also have at least
//     as many live nodes as the node's own.
func (m *Manager) choose(own, other identity) identity {
	if !rivals(own, other) {
		return merge(own, other)
	}
	ours, theirs, older := m.support(own), m.support(other), precedence(other, own) > 0
	switch {
	case ours.inUse && !older:
		return own
	case theirs.inUse && older,
		theirs.viable && (theirs.nodes > ours.nodes || theirs.nodes == ours.nodes && (!ours.viable || older)):
		return supersede(other, own)
	}
	return own
}

// support describes the live nodes that follow a store.
type support struct {
	nodes  int  // includes nodes that use a recovered copy of the store
	viable bool // these nodes hold the data of most of the store's voters
	// inUse is set if several voters have formed a quorum. A sole voter does not count, because it forms a quorum at
	// once, even after years offline.
	inUse bool
}

func (m *Manager) support(store identity) support {
	// Build this node's record here, because it may not be published yet. The node counts as serving if it has had a
	// quorum at any time. Otherwise a brief loss of quorum during an election could change the choice of store.
	all := []record{{Store: m.saved.Store, Member: m.saved.Member, Roster: m.saved.Roster, Serving: !m.hadQuorum.IsZero()}}
	for name, p := range m.peers {
		if p.alive && name != m.opts.Node {
			all = append(all, p.record)
		}
	}
	all = filter(all, func(r record) bool { return r.Store.exists() && r.Store.Origin == store.Origin })
	var newest roster
	serving := false
	same := filter(all, func(r record) bool { return r.Store.ID == store.ID })
	for _, r := range same {
		serving = serving || r.Serving
		if r.Roster.Version > newest.Version {
			newest = r.Roster
		}
	}
	present := len(filter(same, func(r record) bool { return newest.votes(r.Member) }))
	viable := present > len(newest.voters())/2
	return support{nodes: len(all), viable: viable, inUse: viable && serving && present > 1}
}

// A roster lists the store's members. The leader's node writes the roster to the store after each change. Every roster
// has therefore been committed, and even nodes that cannot reach a quorum can order rosters by their versions.
type roster struct {
	Version int64    `json:"version"`
	Members []member `json:"members"`
}

type member struct {
	ID      uint64         `json:"id"`
	Node    string         `json:"node"`
	Address netip.AddrPort `json:"address"` // the node's gossip address
	Learner bool           `json:"learner,omitempty"`
	Started bool           `json:"started,omitempty"` // the member has joined, and can no longer start without its data
}

func (r roster) find(id uint64) (member, bool) {
	if i := slices.IndexFunc(r.Members, func(m member) bool { return m.ID == id }); i >= 0 {
		return r.Members[i], true
	}
	return member{}, false
}

func (r roster) voters() []member {
	return filter(r.Members, func(m member) bool { return !m.Learner })
}

func (r roster) votes(id uint64) bool {
	m, listed := r.find(id)
	return listed && !m.Learner
}

// A member's ports are offsets from the node's gossip port. Offset 1 is taken by the shared cache.
const (
	clientOffset = 2
	peerOffset   = 3
)

func offset(a netip.AddrPort, by int) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr(), uint16(int(a.Port())+by))
}

func clientURL(gossip netip.AddrPort) string {
	return "https://" + offset(gossip, clientOffset).String()
}
func peerURL(gossip netip.AddrPort) string { return "https://" + offset(gossip, peerOffset).String() }

// A peer is the latest record from one node, which may be this node.
type peer struct {
	record
	alive bool
}

// receive reads the records of all nodes, but parses only the records that have changed.
func (m *Manager) receive() {
	peers := make(map[string]peer, len(m.peers))
	for _, r := range topic.ReadCached(m.opts.Cluster, &m.received) {
		peers[r.Member] = peer{r.Value, r.Alive}
	}
	m.peers = peers
}

// nodeOf returns the record of the live node that runs a member, or the zero record if there is no such node.
func (m *Manager) nodeOf(b member) record {
	if p := m.peers[b.Node]; p.alive && p.Store.ID == m.saved.Store.ID && p.Member == b.ID {
		return p.record
	}
	return record{}
}

// publish gossips this node's record if the record has changed. While there is no store, nodes publish no record.
func (m *Manager) publish() {
	if !m.saved.Store.exists() && !m.claim.exists() {
		// Withdraw cannot fail: the only possible error is a record that is too large, and it sends no content.
		_ = topic.Withdraw(m.opts.Cluster)
		return
	}
	r := record{
		Store: m.saved.Store, Claim: m.claim, Address: m.address, Leaving: m.leaving(), Lost: m.lost(),
		Member: m.saved.Member, Running: m.process != nil, Serving: m.serving, Leader: m.leader, Outdated: !m.outdated.IsZero(),
	}
	r.Spare = r.Member == 0 && r.Lost == 0 && !r.Leaving && m.unfit() == nil
	if r.Member != 0 {
		r.Roster = m.saved.Roster
	}
	m.report("publish the record of the store", topic.Publish(m.opts.Cluster, r))
	m.peers[m.opts.Node] = peer{r, true}
}
