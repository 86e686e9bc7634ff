package l4

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// A model is a cluster, its flows and the network between its nodes.
type model struct {
	t     *rapid.T
	nodes []*modelNode
	flows []*modelFlow
	quic  []modelQUIC
	ports int
	split bool
	made  uint64 // the highest counter

	now     time.Time
	history []steering.Epoch // newest first, with the forgotten ones
}

// reset restores the live nodes with one epoch.
func (m *model) reset() {
	first := steering.Epoch{Counter: 1, Origin: "edge-1"}
	for _, n := range m.nodes {
		first.Members = append(first.Members, n.member)
	}
	for _, n := range m.nodes {
		n.side = 0
		n.boot(&m.now)
		n.learn([]steering.Epoch{first}, nil)
	}
	m.made, m.history = 1, []steering.Epoch{first}
}

func (m *model) end() {
	for len(m.flows) > 0 {
		m.finish(m.flows[0])
	}
}

func (m *model) finish(f *modelFlow) {
	if f.owner.alive {
		f.owner.close(f)
	}
	m.flows = slices.DeleteFunc(m.flows, func(o *modelFlow) bool { return o == f })
}

const anySide = -1

func (m *model) live() (alive []*modelNode) {
	for _, n := range m.nodes {
		if n.alive {
			alive = append(alive, n)
		}
	}
	return alive
}

// gone returns the nodes that are dead, or look dead from a side: neither gossip nor
// heartbeats arrive.
func (m *model) gone(side int) (names []string) {
	for _, n := range m.nodes {
		if !n.alive || side != anySide && n.side != side {
			names = append(names, n.member.Name)
		}
	}
	return names
}

// newest returns all epochs that are known on a side.
func (m *model) newest(side int) (all []steering.Epoch) {
	for _, n := range m.live() {
		for _, e := range n.known {
			if i, found := slices.BinarySearchFunc(all, e, func(a, b steering.Epoch) int { return b.Compare(a) }); n.side == side &&
				!found {
				all = slices.Insert(all, i, e)
			}
		}
	}
	return all
}

// owners models a row: its owners, newest first, each once. Previous owners exclude dead
// members.
func owners(epochs []steering.Epoch, row int, gone []string) (names []string) {
	for i, e := range epochs {
		at := cachedOwners(e)[row]
		if at < 0 {
			if i == 0 {
				names = append(names, "") // no other owner takes its place among the three
			}
			continue
		}
		if name := e.Members[at].Name; !slices.Contains(names, name) && (i == 0 || !slices.Contains(gone, name)) {
			names = append(names, name)
		}
	}
	return names
}

var ownersCache = map[uint64][]int16{}

func cachedOwners(e steering.Epoch) []int16 {
	d := e.Digest()
	if ownersCache[d] == nil {
		ownersCache[d] = Owners(e.Members)
	}
	return ownersCache[d]
}

// unlisted is the reason for a drop at a node that has not received the epoch with a peer that has returned.
const unlisted lb.Reason = "unlisted"

// deliver sends a frame to a node, and along the hops that the programs choose; where is
// nil if it is lost.
func (m *model) deliver(f []byte, at *modelNode) (where *modelNode, reason lb.Reason) {
	for range 5 {
		verdict, why, out := at.receive(f)
		switch verdict {
		case pass:
			return at, why
		case redirect:
		default:
			if (why == terms.XDPUnknownSender || why == terms.XDPUnknownHop) && !m.isCurrent(at) {
				why = unlisted
			}
			return nil, why
		}
		to := netip.AddrFrom4([4]byte(out[30:34]))
		i := slices.IndexFunc(m.nodes, func(n *modelNode) bool { return n.member.Address == to })
		if i < 0 {
			m.t.Fatalf("%s sends a packet to %s, which does not exist", at.member.Name, to)
		}
		if next := m.nodes[i]; next.alive && next.side == at.side {
			at, f = next, out
		} else {
			return nil, "lost"
		}
	}
	m.t.Fatal("a packet goes round")
	return nil, ""
}

// deliverAll delivers a segment of a flow. All of its fragments must reach the same node,
// or be dropped on the way.
func (m *model) deliverAll(f *modelFlow) (where *modelNode, reason lb.Reason) {
	for i, part := range f.frames() {
		at, why := m.deliver(part, f.ingress)
		if i == 0 {
			where, reason = at, why
		} else if at != where {
			m.t.Fatalf("the first fragment ended for %s, fragment %d for %s, elsewhere", reason, i, why)
		}
	}
	return where, reason
}

func (m *model) nextPort() int {
	m.ports++
	return 1024 + m.ports%60000
}

// open starts a connection of each protocol.
func (m *model) open() {
	m.openQUIC()
	f := &modelFlow{port: m.nextPort(), ingress: m.draw(m.live(), "ingress"), parts: rapid.Bool().Draw(m.t, "in fragments")}
	where, reason := m.deliver(f.frame("S"), f.ingress)
	want := owners(f.ingress.known, f.row(), nil)
	if where == nil {
		if reason != "lost" && reason != unlisted && reason != terms.XDPNoOwner {
			m.t.Fatalf("a SYN is dropped for %s", reason)
		}
		return
	}
	if where.member.Name != want[0] {
		m.t.Fatalf("a SYN came to %s, the row's owner is %s", where.member.Name, want[0])
	}
	if err := where.accept(f); err != nil {
		m.t.Fatal(err)
	}
	f.owner = where
	m.flows = append(m.flows, f)
}

// talk sends a segment of each connection. If the ingress has every epoch and record of its side,
// the segment must reach its socket, or be lost on the way to an unreachable node. Otherwise it
// may be dropped, but a node must not reset it while the ingress has another view, or awaits flows.
func (m *model) talk() {
	m.talkQUIC()
	m.endDisplaced()
	for _, f := range slices.Clone(m.flows) {
		where, reason := m.deliverAll(f)
		chain := owners(f.ingress.known, f.row(), m.gone(f.ingress.side))
		reachable := f.owner.side == f.ingress.side
		agrees := where != nil && slices.Equal(digests(where.known), digests(f.ingress.known)) && !f.ingress.applied.AwaitsFlows
		switch {
		case where == f.owner, reason == unlisted, where == nil && reason == "lost" && !reachable:
		case reachable && (m.isCurrent(f.ingress) || m.hasEveryEpoch(f)):
			m.t.Fatalf("row %d, owners %v, connection of %s: its segment by %s ended at %s for %s",
				f.row(), chain, f.owner, f.ingress, where, reason)
		case where == nil: // dropped or lost
		case where == f.ingress, agrees: // both lack an epoch or a record, which neither can detect
		default:
			m.t.Fatalf("row %d, owners %v, connection of %s: reset by %s for %s", f.row(), chain, f.owner, where, reason)
		}
	}
}

// hasEveryEpoch reports whether the ingress of a flow has received all epochs, and these lead to its
// owner. Whichever records the ingress has, it may forget none that it needs for the flow.
func (m *model) hasEveryEpoch(f *modelFlow) bool {
	return !m.split && slices.Equal(f.ingress.gone, m.gone(anySide)) && m.isInChain(f) &&
		!slices.ContainsFunc(m.history, func(e steering.Epoch) bool { return !f.ingress.hasHeard(e) })
}

func (n *modelNode) String() string {
	if n == nil {
		return "no node"
	}
	return n.member.Name
}

func digests(epochs []steering.Epoch) (d []uint64) {
	for _, e := range epochs {
		d = append(d, e.Digest())
	}
	return d
}

// mint creates an epoch on a side. One node has it at once, the others may not.
func (m *model) mint(minter *modelNode, edit func([]steering.Member) []steering.Member) {
	newest := m.newest(minter.side)
	m.made = max(m.made, newest[0].Counter) + 1
	e := steering.Epoch{Counter: m.made, Origin: minter.member.Name, Members: edit(slices.Clone(newest[0].Members))}
	m.history = slices.Insert(m.history, 0, e)
	minter.learn(append([]steering.Epoch{e}, newest...), m.gone(minter.side))
}

// draw selects a node.
func (m *model) draw(from []*modelNode, what string) *modelNode {
	return from[rapid.IntRange(0, len(from)-1).Draw(m.t, what)]
}

// weigh starts or ends the drain of a node.
func (m *model) weigh() {
	n := m.draw(m.live(), "weighed")
	w := rapid.SampledFrom([]int{0, 4, 8}).Draw(m.t, "weight")
	m.mint(n, func(members []steering.Member) []steering.Member {
		for i := range members {
			if members[i].Name == n.member.Name {
				members[i].Weight = w
			}
		}
		return members
	})
}

// die kills a node with its connections, and another node removes it.
func (m *model) die() {
	if len(m.live()) < 3 || m.split {
		return
	}
	n := m.draw(m.live(), "dies")
	for _, f := range slices.Clone(m.flows) {
		if f.owner == n {
			m.finish(f)
		}
	}
	n.alive = false
	m.history = slices.DeleteFunc(m.history, func(e steering.Epoch) bool { // the epochs that only this node had
		return !slices.ContainsFunc(m.live(), func(o *modelNode) bool { return o.hasHeard(e) })
	})
	heir := m.draw(m.live(), "mints")
	m.mint(heir, func(members []steering.Member) []steering.Member {
		return slices.DeleteFunc(members, func(o steering.Member) bool { return slices.Contains(m.gone(anySide), o.Name) })
	})
	for _, f := range m.flows {
		if f.ingress == n {
			f.ingress = heir
		}
	}
}

// rejoin returns a dead node with a new boot id.
func (m *model) rejoin() {
	for _, n := range m.nodes {
		if n.alive || m.split {
			continue
		}
		n.member.Boot[7]++
		n.boot(&m.now)
		n.learn(m.newest(0), m.gone(0))
		m.mint(n, func(members []steering.Member) []steering.Member {
			members = slices.DeleteFunc(members, func(o steering.Member) bool { return o.Name == n.member.Name })
			members = append(members, n.member)
			slices.SortFunc(members, func(a, b steering.Member) int { return int(a.Boot[0]) - int(b.Boot[0]) })
			return members
		})
		return
	}
}

// gossip gives a node all epochs and records of its side.
func (m *model) gossip() {
	n := m.draw(m.live(), "learns")
	m.fetch(n, "")
	n.learn(m.newest(n.side), m.gone(n.side))
}

func (m *model) gossipAll() {
	for _, n := range m.live() {
		m.fetch(n, "")
		n.learn(m.newest(n.side), m.gone(n.side))
	}
}

// move sends the packets of a connection to another node on the side of its ingress.
func (m *model) move() {
	for _, f := range m.flows {
		var there []*modelNode
		for _, n := range m.live() {
			if n.side == f.ingress.side {
				there = append(there, n)
			}
		}
		f.ingress = m.draw(there, "moves to")
	}
}

// partition cuts one node off. Both sides remove each other.
func (m *model) partition() {
	if m.split || len(m.live()) < 3 {
		return
	}
	m.gossipAll()
	alone := m.draw(m.live(), "cut off")
	m.split, alone.side = true, 1
	for _, minter := range []*modelNode{alone, m.other(alone)} {
		m.mint(minter, func(members []steering.Member) []steering.Member {
			return slices.DeleteFunc(members, func(o steering.Member) bool {
				return slices.ContainsFunc(m.nodes, func(n *modelNode) bool { return n.member.Name == o.Name && n.side != minter.side })
			})
		})
	}
	m.gossipAll()
}

func (m *model) other(n *modelNode) *modelNode {
	i := slices.IndexFunc(m.nodes, func(o *modelNode) bool { return o.alive && o.side != n.side })
	return m.nodes[i]
}

// heal joins the sides. The nodes receive each other's epochs later, by gossip.
func (m *model) heal() {
	m.split = false
	for _, n := range m.nodes {
		n.side = 0
	}
	m.gossipAll()
}

func TestNoConnectionWhoseOwnerLivesIsLost(t *testing.T) {
	t.Parallel()
	needRoot(t)
	var nodes []*modelNode
	for _, m := range []steering.Member{edge1, edge2, edge3, edge4} {
		nodes = append(nodes, newModelNode(t, m))
	}
	rapid.Check(t, func(rt *rapid.T) {
		m := &model{t: rt, nodes: nodes, now: time.Unix(100, 0)}
		m.reset()
		defer m.end()
		for range 4 {
			m.open()
		}
		steps := []string{
			"weigh", "wait", "open", "open", "weigh", "weigh", "wait", "die", "rejoin", "gossip", "gossip", "gossip all",
			"move", "partition", "heal", "examine", "fetch part", "outage",
		}
		for range rapid.IntRange(4, 14).Draw(rt, "steps") {
			switch rapid.SampledFrom(steps).Draw(rt, "step") {
			case "open":
				m.open()
			case "weigh":
				m.weigh()
			case "die":
				m.die()
			case "rejoin":
				m.rejoin()
			case "gossip":
				m.gossip()
			case "gossip all":
				m.gossipAll()
			case "move":
				m.move()
			case "partition":
				m.partition()
			case "heal":
				m.heal()
			case "examine":
				m.examine(m.draw(m.live(), "examines"))
			case "fetch part":
				m.fetchPart()
			case "outage":
				m.outage()
			case "wait":
				m.wait()
			}
			m.talk()
		}
		m.heal()
		m.talk()
	})
}
