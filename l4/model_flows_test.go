package l4

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/retention"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// The nodes of the model publish flows and forget epochs by the rules of package retention.

type recordID struct{ member, part string }

// Publish implements gossip.Transport.
func (n *modelNode) Publish(part string, body []byte, _ bool) error {
	n.records[recordID{n.member.Name, part}] = body
	return nil
}

// Records implements gossip.Transport.
func (n *modelNode) Records(part string) (all []api.GossipRecord) {
	for id, body := range n.records {
		if id.part == part && body != nil {
			all = append(all, api.GossipRecord{Member: id.member, Body: body})
		}
	}
	return all
}

// fetch gives a node the records of its side; with a name, only those parts.
func (m *model) fetch(n *modelNode, only string) {
	for _, from := range m.live() {
		for id, body := range from.records {
			if from.side == n.side && id.member == from.member.Name && (only == "" || id.part == only) {
				n.records[id] = body
			}
		}
	}
}

// fetchPart delivers one part before the others.
func (m *model) fetchPart() {
	n := m.draw(m.live(), "fetches")
	m.fetch(n, rapid.SampledFrom([]string{"needs", "flows/0"}).Draw(m.t, "part"))
	n.learn(nil, m.gone(n.side))
}

// isCurrent reports whether gossip has nothing new for a node.
func (m *model) isCurrent(n *modelNode) bool {
	before := maps.Clone(n.records)
	defer func() { n.records = before }()
	m.fetch(n, "")
	return maps.EqualFunc(before, n.records, slices.Equal) && slices.Equal(n.gone, m.gone(n.side)) &&
		!slices.ContainsFunc(m.newest(n.side), func(e steering.Epoch) bool { return !n.hasHeard(e) })
}

// hasHeard reports whether a node has an epoch, or has forgotten it.
func (n *modelNode) hasHeard(e steering.Epoch) bool {
	return slices.Contains(digests(n.known), e.Digest()) || slices.Contains(n.unwanted, e.Digest())
}

// examine lets a node publish its connections.
func (m *model) examine(n *modelNode) {
	c := newClaims(n.steering(), cachedOwners)
	var found []steering.PinnedFlow
	for f := range n.sockets {
		t := steering.Tuple{Protocol: terms.TCP, Src: netip.AddrPortFrom(f.client(), uint16(f.port)), Dst: netip.AddrPortFrom(f.vip(), 80)}
		found = c.appendSocket(found, t)
		f.published = owners(n.known, f.row(), nil)[0] != n.member.Name
	}
	if err := n.ledger.Publish(n, n.known, found, *n.now); err != nil {
		m.t.Fatal(err)
	}
	n.learn(nil, m.gone(n.side))
}

// wait lets the epochs age. Then some nodes examine their connections, and their peers may get a part of the result.
func (m *model) wait() {
	m.gossipAll()
	m.now = m.now.Add(retention.FreshFor + time.Second)
	for _, n := range m.live() {
		if rapid.IntRange(0, 3).Draw(m.t, "is slow") < 3 {
			m.examine(n)
		}
	}
	if rapid.Bool().Draw(m.t, "in parts") {
		m.fetchPart()
	} else {
		m.gossipAll()
	}
}

// endDisplaced ends the connections that the design does not promise to keep: three more nodes have
// taken over their rows before their own node has published them.
func (m *model) endDisplaced() {
	for _, f := range slices.Clone(m.flows) {
		if !f.published && !m.isInChain(f) {
			m.finish(f)
		}
	}
}

// isInChain reports whether the row of a flow must list its node. The newest previous owner stays. Removed
// nodes may displace any other, and members only older members. outage checks the order among removed nodes.
func (m *model) isInChain(f *modelFlow) bool {
	removed := func(name string) bool {
		return !slices.ContainsFunc(m.history[0].Members, func(o steering.Member) bool { return o.Name == name })
	}
	all := owners(m.history, f.row(), m.gone(anySide))
	at, rivals := slices.Index(all, f.owner.member.Name), 0
	for i, name := range all {
		if i > 1 && i != at && (removed(name) || i < at && !removed(f.owner.member.Name)) {
			rivals++
		}
	}
	return at == 0 || at == 1 || at > 1 && rivals == 0
}

// outage stops all supervisors but one, while their programs and sockets stay. The survivor removes them
// one by one, and they return one by one. The connections in the rows of these nodes must survive each step.
func (m *model) outage() {
	members := m.history[0].Members
	if m.split || len(m.live()) < len(m.nodes) || len(members) < len(m.nodes) {
		return
	}
	m.gossipAll()
	order := rapid.Permutation(m.nodes).Draw(m.t, "removals")
	survivor, stopped := order[0], order[1:]
	var held []modelFlow
	for _, f := range m.flows {
		if f.owner != survivor && owners(m.history, f.row(), nil)[0] == f.owner.member.Name {
			held = append(held, modelFlow{port: f.port, ingress: survivor, owner: f.owner, parts: f.parts})
		}
	}
	absent := map[string]bool{}
	for _, n := range slices.Concat(stopped, rapid.Permutation(stopped).Draw(m.t, "returns")) {
		absent[n.member.Name] = !absent[n.member.Name]
		m.mint(survivor, func([]steering.Member) []steering.Member {
			return slices.DeleteFunc(slices.Clone(members), func(o steering.Member) bool { return absent[o.Name] })
		})
		for _, f := range held {
			if where, reason := m.deliverAll(&f); where != f.owner {
				m.t.Fatalf("row %d, absent %v, connection of %s: its segment ended at %s for %s", f.row(), absent, f.owner, where, reason)
			}
		}
	}
	m.gossipAll()
}
