package l4

import (
	"hash/fnv"
	"maps"
	"slices"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
)

const tableHolders = "holders"

// Check at compile time that the BPF map has room for the flows of all members.
const _ = uint(bpf.PublishedFlows - steering.MaxPublished)

// planHolders records which nodes hold each pinned flow, and marks the rows that have such flows (bpf/holder.h). It
// must run after planRows, which numbers the peers.
//
// Each member announces its pinned flows by gossip. Until a member's list arrives, the entries that are already in the
// map for that member are kept. This lets a restarted supervisor go on forwarding as before.
func (p *planner) planHolders(s steering.Steering, have tables, want *tables) {
	unknown := map[uint32]bool{}
	for i, m := range p.last.members {
		peer := uint32(p.last.local[i])
		keys, known := s.Published[m.Name]
		if peer == 0 || slices.Contains(s.Gone, m.Name) {
			continue
		}
		unknown[peer] = !known
		for _, key := range keys {
			want.addHolder(key, peer)
		}
	}
	for key, holders := range have.holders {
		for ; holders != 0; holders >>= 16 {
			if peer := holders & 0xffff; unknown[peer] {
				want.addHolder(key, peer)
			}
		}
	}
	if len(want.holders) == 0 {
		return
	}
	want.rows = slices.Clone(want.rows) // copy before modifying, because the planner caches the original
	for key := range want.holders {
		want.rows[rowOf(key)] |= bpf.PublishedBit(key)
	}
}

// addHolder records that a peer holds a flow. A flow has room for two holders, so a third is ignored. Once the map is
// full, no more flows are added.
func (t *tables) addHolder(key uint64, peer uint32) {
	switch holders := t.holders[key]; {
	case holders == 0 && len(t.holders) < bpf.PublishedFlows:
		t.holders[key] = peer
	case holders != 0 && holders>>16 == 0 && holders != peer:
		t.holders[key] = max(holders, peer)<<16 | min(holders, peer)
	}
}

// holderChanges returns copies of the two maps, without the entries that are equal in both. This saves the diff
// function from sorting entries that have not changed.
func holderChanges(have, want map[uint64]uint32) (old, changed map[uint64]uint32) {
	old, changed = maps.Clone(have), maps.Clone(want)
	maps.DeleteFunc(old, func(key uint64, holders uint32) bool { return want[key] == holders })
	maps.DeleteFunc(changed, func(key uint64, holders uint32) bool { return have[key] == holders })
	return old, changed
}

// flowKey returns a flow's key in the BPF map "holders". The upper 32 bits come from rowHash, and select the row. The
// lower 32 bits come from flowHash. So the key depends on the flow's ports even at VIPs where rowHash ignores them.
func flowKey(s steering.Steering, t steering.Tuple) uint64 {
	return rowHash(s, t)>>32<<32 | flowHash(s.Seed, t)&0xffffffff
}

// viewOf returns the view that this node puts into its tunnel packets and heartbeats. The view is a number that
// identifies the cluster's membership as this node knows it.
//
// While the node is still waiting for its peers' pinned flows, it deliberately uses a view that no other node has. When
// views differ, nodes drop the segments of unknown connections instead of resetting them. So no connection is reset
// merely because this node does not know yet which node serves it.
func viewOf(s steering.Steering) uint16 {
	view := steering.View(s.Epochs)
	if s.AwaitsFlows {
		h := fnv.New32a()
		h.Write([]byte(s.Self))
		view ^= uint16(mix(uint64(h.Sum32()))) | 1
	}
	return view
}

// explainHolders adds the nodes that have published the flow.
func (e *Explanation) explainHolders(d *Datapath) {
	for holders := d.applied.holders[flowKey(d.steering, e.Tuple)]; holders != 0; holders >>= 16 {
		if i := slices.Index(d.derived.local, uint16(holders)); i >= 0 {
			e.because("%s has pinned this connection, so it receives the packets before the owners of the row", d.derived.members[i].Name)
		}
	}
}
