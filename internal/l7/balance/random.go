package balance

// random picks by weight only.
type random struct {
	set
	draw alias
}

func newRandom(candidates []Candidate, _ Options) Balancer {
	s := newSet(candidates)
	return &random{s, newAlias(s.weight)}
}

func (r *random) Pick(o PickOptions) int {
	if len(r.index) == 0 {
		return -1
	}
	random := o.Random
	const draws = 4 // after this many excluded picks, the weights are ignored
	for range draws {
		if at := r.index[r.draw.pick(random)]; !o.excludes(at) {
			return at
		}
		random = next(random)
	}
	return r.firstAllowed(below(random, len(r.index)), &o)
}

// alias draws an index by weight in constant time (Walker's alias method, built by Vose's
// algorithm). Entry i returns i with probability keep[i] / 2^64, and other[i] otherwise.
type alias struct {
	keep  []uint64
	other []int
	even  bool // all weights are equal, so keep and other are unused
}

func newAlias(weight []uint64) alias {
	n := len(weight)
	a := alias{keep: make([]uint64, n), other: make([]int, n), even: true}
	var total uint64
	for _, w := range weight {
		total += w
		a.even = a.even && w == weight[0]
	}
	if a.even {
		return a
	}
	// Think of the n entries as buckets that each hold `total` units. Index i has weight[i]*n units to put into the
	// buckets, and left[i] is how many of them remain.
	left := make([]uint64, n)
	var small, large []int
	for i, w := range weight {
		left[i] = w * uint64(n)
		if left[i] < total {
			small = append(small, i)
		} else {
			large = append(large, i)
		}
	}
	for len(small) > 0 && len(large) > 0 {
		s, l := small[len(small)-1], large[len(large)-1]
		small = small[:len(small)-1]
		a.keep[s], a.other[s] = share(left[s], total), l
		left[l] -= total - left[s]
		if left[l] < total {
			large = large[:len(large)-1]
			small = append(small, l)
		}
	}
	for _, i := range append(large, small...) { // each remaining index fills its own entry exactly
		a.keep[i], a.other[i] = ^uint64(0), i
	}
	return a
}

// share returns part/whole of 2^64.
func share(part, whole uint64) uint64 {
	return uint64(float64(part) / float64(whole) * (1 << 63) * 2)
}

func (a *alias) pick(random uint64) int {
	i := below(random, len(a.keep))
	if a.even || next(random) < a.keep[i] {
		return i
	}
	return a.other[i]
}
