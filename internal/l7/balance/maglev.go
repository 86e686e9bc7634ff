package balance

import (
	"cmp"
	"slices"
)

// maglev looks up a key's candidate in a table. To build the table, the candidates take turns claiming free entries.
// Each candidate claims entries in its own order and in proportion to its weight (Eisenbud et al., "Maglev", section
// 3.4). Shares are exact to within one entry. When one of 1000 candidates is removed, that candidate's 0.1 % of the
// keys move, and so do about 0.6 % of the other keys.
type maglev struct {
	set
	loadBound
	table []uint16
}

// tableSize is a prime that is much larger than most pools. A table takes 131 KiB.
const tableSize = 65537

func newMaglev(candidates []Candidate, o Options) Balancer {
	m := &maglev{set: newSet(candidates)}
	m.init(&m.set, o.MaxLoad)
	if len(m.index) > 0 {
		m.fill(candidates)
	}
	return m
}

// claimant represents a candidate while the table is built. A claimant claims the entries slot, slot+step, slot+2*step
// and so on.
type claimant struct {
	i          int
	slot, step uint32
	weight     uint64
	due        uint64 // the candidate claims its next entry when round*weight reaches this value
}

func (m *maglev) fill(candidates []Candidate) {
	claimants := make([]claimant, len(m.index))
	heaviest := uint64(0)
	for i, at := range m.index {
		h := Hash(candidates[at].Name)
		claimants[i] = claimant{i: i, slot: uint32(h % tableSize), step: uint32(next(h)%(tableSize-1)) + 1, weight: m.weight[i]}
		heaviest = max(heaviest, m.weight[i])
	}
	// The table must not depend on the order of the candidates.
	slices.SortFunc(claimants, func(a, b claimant) int {
		return cmp.Or(cmp.Compare(a.slot, b.slot), cmp.Compare(candidates[m.index[a.i]].Name, candidates[m.index[b.i]].Name))
	})
	m.table = make([]uint16, tableSize)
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
			claimed[t.slot], m.table[t.slot] = true, uint16(t.i)
			filled++
			if filled == tableSize {
				return
			}
		}
	}
}

func (m *maglev) Pick(o PickOptions) int {
	if len(m.index) == 0 {
		return -1
	}
	// If a key's candidate is full or excluded, rehashing the key selects another candidate. Rehashing spreads a full
	// candidate's excess load over all other candidates.
	for probe, h := 0, o.Key; probe < maxProbes; probe, h = probe+1, next(h) {
		i := int(m.table[h%tableSize])
		if at := m.index[i]; !o.excludes(at) && !m.full(&m.set, i) {
			return at
		}
	}
	return m.pickWithRoom(&m.set, &o)
}
