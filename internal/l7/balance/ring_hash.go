package balance

import (
	"cmp"
	"math"
	"math/bits"
	"slices"
)

// ringHash places points for each candidate on a ring of 2^32 positions, in proportion to the candidate's weight. A key
// belongs to the first point at or after the key's position (Karger et al., "Consistent Hashing and Random Trees").
// When a candidate is removed, only its own keys move. Shares vary by about 8 %, which is more than with maglev.
type ringHash struct {
	set
	loadBound
	points []point  // sorted by position
	first  []uint32 // maps the upper bits of a position to the first point at or after that position
	shift  int      // a position shifted right by this many bits is an index into first
}

// point is one of a candidate's points on the ring.
type point struct {
	at    uint32 // position: the upper half of a hash of the candidate's name
	owner uint16 // index in set
}

// A candidate of average weight has 160 points. In pools of more than 6 553 candidates, each candidate has fewer
// points, so that a ring has at most about a million points of 8 bytes.
const (
	defaultPoints = 160
	maxPoints     = 1 << 20
)

func newRingHash(candidates []Candidate, o Options) Balancer {
	s := newSet(candidates)
	r := &ringHash{set: s}
	r.init(&s, o.MaxLoad)
	each := math.Min(defaultPoints, maxPoints/math.Max(float64(len(s.index)), 1)) / s.mean()
	counts := make([]int, len(s.index)) // points of each candidate
	sum := 0
	for i, weight := range s.weight {
		counts[i] = max(1, int(math.Round(each*float64(weight))))
		sum += counts[i]
	}
	points := make([]point, 0, sum)
	for i, at := range s.index {
		h := Hash(candidates[at].Name)
		for range counts[i] {
			h = next(h)
			points = append(points, point{uint32(h >> 32), uint16(i)})
		}
	}
	r.points = sorted(points)
	r.orderEquals(candidates)
	r.fillFirst()
	return r
}

// sorted returns the points sorted by position. For a million points this radix sort
// takes a third of the time of a comparison sort.
func sorted(points []point) []point {
	const digit = 11 // bits; a position has three digits
	other := make([]point, len(points))
	for shift := 0; shift < 32; shift += digit {
		var begin [1 << digit]uint32
		for _, p := range points {
			begin[p.at>>shift%(1<<digit)]++
		}
		sum := uint32(0)
		for i, n := range begin {
			begin[i] = sum
			sum += n
		}
		for _, p := range points {
			at := &begin[p.at>>shift%(1<<digit)]
			other[*at] = p
			*at++
		}
		points, other = other, points
	}
	return points
}

// orderEquals sorts points with the same position by the names of their candidates, because
// the ring must not depend on the order of the candidates.
func (r *ringHash) orderEquals(candidates []Candidate) {
	name := func(p point) string { return candidates[r.index[p.owner]].Name }
	for i, end := 0, 0; i < len(r.points); i = end {
		for end = i + 1; end < len(r.points) && r.points[end].at == r.points[i].at; {
			end++
		}
		if end > i+1 {
			slices.SortFunc(r.points[i:end], func(a, b point) int { return cmp.Compare(name(a), name(b)) })
		}
	}
}

// fillFirst builds the table that lets Pick start its search close to a key's point.
func (r *ringHash) fillFirst() {
	r.shift = 32 - max(0, bits.Len(uint(len(r.points)))-2)
	r.first = make([]uint32, 1<<(32-r.shift))
	at := 0
	for i := range r.first {
		for at < len(r.points) && int(r.points[at].at>>r.shift) < i {
			at++
		}
		r.first[i] = uint32(at)
	}
}

func (r *ringHash) Pick(o PickOptions) int {
	if len(r.index) == 0 {
		return -1
	}
	key := uint32(o.Key >> 32)
	at := int(r.first[key>>r.shift])
	for at < len(r.points) && r.points[at].at < key {
		at++
	}
	for range min(maxProbes, len(r.points)) {
		if at == len(r.points) {
			at = 0
		}
		i := int(r.points[at].owner)
		if c := r.index[i]; !o.excludes(c) && !r.full(&r.set, i) {
			return c
		}
		at++
	}
	return r.pickWithRoom(&r.set, &o)
}
