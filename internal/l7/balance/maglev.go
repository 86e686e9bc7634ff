package balance

import (
	"cmp"
	"slices"
	"sync"
)

// maglev looks up a key's candidate in a table. To build the table, the candidates take turns claiming free entries.
// Each candidate claims entries in its own order and in proportion to its weight (Eisenbud et al., "Maglev", section
// 3.4). Shares are exact to within one entry. When one of 1000 candidates is removed, that candidate's 0.1 % of the
// keys move, and so do about 0.6 % of the other keys.
type maglev struct {
	set
	loadBound
	table func() packedTable
}

// tableSize is a prime that is much larger than most pools. A table takes 8 KiB for two candidates, and at most 128 KiB.
const tableSize = 65537

// maxLazy is the most candidates whose table is filled by the first pick. That takes a few milliseconds at most, and spares
// a node with thousands of small pools from filling all tables while it applies a configuration.
const maxLazy = 32

func newMaglev(candidates []Candidate, o Options) Balancer {
	m := &maglev{set: newSet(candidates)}
	m.init(&m.set, o.MaxLoad)
	claimants := m.claimants(candidates)
	m.table = sync.OnceValue(func() packedTable { return fill(claimants) })
	if len(claimants) > maxLazy {
		m.table()
	}
	return m
}

// packedTable holds an index for each slot, in as few bits as the indices need.
type packedTable struct {
	words []uint64
	width uint32 // bits per slot; a power of two, so that no slot spans two words
}

func newPackedTable(indices int) packedTable {
	width := uint32(1)
	for indices > 1<<width {
		width *= 2
	}
	return packedTable{make([]uint64, tableSize*width/64+1), width}
}

// set writes a slot that is still zero.
func (t packedTable) set(slot uint32, index int) {
	t.words[slot*t.width/64] |= uint64(index) << (slot * t.width % 64)
}

func (t packedTable) at(slot uint32) int {
	return int(t.words[slot*t.width/64] >> (slot * t.width % 64) & (1<<t.width - 1))
}

// claimant represents a candidate while the table is built. A claimant claims the entries slot, slot+step, slot+2*step
// and so on.
type claimant struct {
	i          int
	slot, step uint32
	weight     uint64
	due        uint64 // the candidate claims its next entry when round*weight reaches this value
}

func (m *maglev) claimants(candidates []Candidate) []claimant {
	claimants := make([]claimant, len(m.index))
	for i, at := range m.index {
		h := Hash(candidates[at].Name)
		claimants[i] = claimant{i: i, slot: uint32(h % tableSize), step: uint32(next(h)%(tableSize-1)) + 1, weight: m.weight[i]}
	}
	// The table must not depend on the order of the candidates.
	slices.SortFunc(claimants, func(a, b claimant) int {
		return cmp.Or(cmp.Compare(a.slot, b.slot), cmp.Compare(candidates[m.index[a.i]].Name, candidates[m.index[b.i]].Name))
	})
	return claimants
}

func fill(claimants []claimant) packedTable {
	heaviest := slices.MaxFunc(claimants, func(a, b claimant) int { return cmp.Compare(a.weight, b.weight) }).weight
	table := newPackedTable(len(claimants))
	claimed := make([]bool, tableSize)
	for filled, round := 0, uint64(1); ; round++ {
		for k := range claimants {
			t := &claimants[k]
			if round*t.weight < t.due { // the heaviest candidate claims an entry in each round
				continue
			}
			t.due += heaviest
			for claimed[t.slot] {
				t.slot = (t.slot + t.step) % tableSize
			}
			claimed[t.slot] = true
			table.set(t.slot, t.i)
			filled++
			if filled == tableSize {
				return table
			}
		}
	}
}

func (m *maglev) Pick(o PickOptions) int {
	if len(m.index) == 0 {
		return -1
	}
	table := m.table()
	// If a key's candidate is full or excluded, rehashing the key selects another candidate. Rehashing spreads a full
	// candidate's excess load over all other candidates.
	for probe, h := 0, o.Key; probe < maxProbes; probe, h = probe+1, next(h) {
		i := table.at(uint32(h % tableSize))
		if at := m.index[i]; !o.excludes(at) && !m.full(&m.set, i) {
			return at
		}
	}
	return m.pickWithRoom(&m.set, &o)
}
