package balance

import (
	"math"
	"net/netip"
	"sync/atomic"
)

// Hash returns the hash key for a text. The result is the same in every process and on every node. The function is
// FNV-1a with an extra mixing step, because FNV-1a's upper bits vary little for short texts. There is no secret, so an
// attacker can find many texts that map to the same candidate. Options.MaxLoad limits the damage.
func Hash[T string | []byte](text T) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(text) {
		h = (h ^ uint64(text[i])) * 1099511628211
	}
	return next(h)
}

// HashAddress returns the hash key for an address.
func HashAddress(a netip.Addr) uint64 {
	b := a.As16()
	return Hash(b[:])
}

// loadBound limits the requests in progress at a candidate to a multiple of the candidate's share (Mirrokni, Thorup and
// Zadimoghaddam, "Consistent Hashing with Bounded Loads"). Further requests go to the next candidate for their key.
type loadBound struct {
	factor float64 // 0 means no bound
	sum    uint64  // the sum of all weights

	// The bound depends on the total number of requests in progress. Requests do not update a shared total. Instead,
	// the candidates' counters are added up once every countInterval checks, and the sum is cached in `active`. The
	// interval grows with the pool, so that a check reads about 16 counters on average.
	countInterval uint64
	checks        atomic.Uint64
	active        atomic.Int64
}

// boundMinimum is the lowest bound, in requests. It matters under light load. For example, with 5 requests at 10
// candidates, a fair share is half a request. Without the minimum, many requests would then be diverted from their
// key's candidate.
const boundMinimum = 16

func (b *loadBound) init(s *set, factor float64) {
	b.factor = factor
	b.countInterval = max(1, uint64(len(s.index))/16)
	for _, w := range s.weight {
		b.sum += w
	}
}

// full reports whether candidate i of s has reached its bound. The bound is factor times the candidate's share of all
// requests in progress, including the new request.
func (b *loadBound) full(s *set, i int) bool {
	if b.factor == 0 {
		return false
	}
	active := s.active[i].Load()
	if active < boundMinimum {
		return false
	}
	if (b.checks.Add(1)-1)%b.countInterval == 0 {
		b.count(s)
	}
	all := uint64(max(b.active.Load(), active)) + 1
	return float64(active)*float64(b.sum) >= b.factor*float64(all*s.weight[i])
}

func (b *loadBound) count(s *set) {
	sum := int64(0)
	for _, active := range s.active {
		sum += active.Load()
	}
	b.active.Store(sum)
}

// pickWithRoom is the fallback after maxProbes candidates for a key were full or excluded. It returns the next
// candidate that is below its bound, or else the next candidate that is not excluded.
func (b *loadBound) pickWithRoom(s *set, o *PickOptions) int {
	start := below(next(o.Key), len(s.index))
	for k := range s.index {
		i := (start + k) % len(s.index)
		if at := s.index[i]; !o.excludes(at) && !b.full(s, i) {
			return at
		}
	}
	return s.firstAllowed(start, o)
}

// maxProbes limits how many table entries or ring points a pick checks for a key. If a quarter of the candidates have
// room, the chance that all 64 probes find a full candidate is 0.75^64, or 1 in 10^8.
const maxProbes = 64

// mean returns the average weight.
func (s *set) mean() float64 {
	sum := 0.0
	for _, w := range s.weight {
		sum += float64(w)
	}
	return math.Max(sum, 1) / math.Max(float64(len(s.weight)), 1)
}
