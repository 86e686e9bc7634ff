package balance

import "math"

// Rendezvous assigns keys to candidates, in the same way on every node (Thaler and Ravishankar, "Using Name-Based
// Mappings to Increase Hit Rates"). When a candidate leaves, only that candidate's keys move. A lookup takes time
// linear in the number of candidates, and needs no table.
type Rendezvous struct {
	hashes  []uint64
	weights []float64
}

// NewRendezvous builds the assignment from the candidates' names and weights alone.
func NewRendezvous(candidates []Candidate) *Rendezvous {
	r := &Rendezvous{}
	for _, c := range candidates {
		r.hashes = append(r.hashes, Hash(c.Name))
		r.weights = append(r.weights, float64(max(c.Weight, 0)))
	}
	return r
}

// Pick returns the index of the candidate for a key, or -1 if every weight is 0.
func (r *Rendezvous) Pick(key uint64) int {
	best, least := -1, math.Inf(1)
	for i, h := range r.hashes {
		if cost := RendezvousCost(key, h, r.weights[i]); cost < least {
			best, least = i, cost
		}
	}
	return best
}

// RendezvousCost ranks a candidate for a key. name is the Hash of the candidate's name. The candidate with the lowest
// cost gets the key.
func RendezvousCost(key, name uint64, weight float64) float64 {
	share := (float64(next(key^name)>>11) + 0.5) / (1 << 53) // between 0 and 1
	return -math.Log(share) / weight
}
