package balance

// leastRequest picks the less loaded of two candidates, by requests per weight
// (Mitzenmacher's power of two choices). That is nearly as even as comparing all of them, and
// two threads that pick at the same moment rarely pick the same one.
type leastRequest struct{ twoChoices }

// twoChoices compares two candidates, which are selected by weight: the first one in turns
// and the second one at random. If both are equally good, the first is picked. So idle
// candidates get exactly their shares.
//
// Successive turns also use adjacent memory, of which the processor prefetches the next part.
// If all picks of 10 000 candidates are random, nearly all memory of a backend is in no cache.
type twoChoices struct {
	roundRobin
	draw alias
}

func (c *twoChoices) init(candidates []Candidate) {
	c.roundRobin.init(candidates)
	c.draw = newAlias(c.weight)
}

// exploreBits makes one pick in 64 ignore the load. A slow backend always has more requests
// in progress than the others. Without these picks it would get no request when it has
// recovered.
const exploreBits = 6

func newLeastRequest(candidates []Candidate) Balancer {
	l := new(leastRequest)
	l.init(candidates)
	return l
}

func (l *leastRequest) Pick(o PickOptions) int { return l.pickBetter(&o, l.busier) }

// busier reports whether a has more requests per weight than b.
func (l *leastRequest) busier(a, b int) bool {
	return uint64(l.active[a].Load())*l.weight[b] > uint64(l.active[b].Load())*l.weight[a]
}

// pickBetter returns the better of two candidates, except for one pick in 64.
func (c *twoChoices) pickBetter(o *PickOptions, worse func(i, j int) bool) int {
	if len(c.index) == 0 {
		return -1
	}
	i, ok := c.turn(o)
	if !ok {
		i = c.draw.pick(o.Random)
	}
	if len(c.index) == 1 && len(o.Excluded) == 0 {
		return c.index[i]
	}
	random := next(o.Random)
	j := c.draw.pick(random)
	for draws := 0; i == j && draws < 3; draws++ {
		random = next(random)
		j = c.draw.pick(random)
	}
	if explore := random<<(64-exploreBits) == 0; !explore && worse(i, j) {
		i, j = j, i
	}
	for _, k := range [...]int{i, j} {
		if at := c.index[k]; !o.excludes(at) {
			return at
		}
	}
	return c.bestAllowed(below(next(random), len(c.index)), o, worse)
}

// maxCompared limits the candidates that bestAllowed compares.
const maxCompared = 64

// bestAllowed returns the best of the first candidates from start on that are not excluded.
// pickBetter uses it when both choices are excluded.
func (s *set) bestAllowed(start int, o *PickOptions, worse func(i, j int) bool) int {
	best := -1
	for k := range s.index {
		i := (start + k) % len(s.index)
		if o.excludes(s.index[i]) {
			continue
		}
		if best < 0 || worse(best, i) {
			best = i
		}
		if k >= maxCompared {
			break
		}
	}
	if best < 0 {
		return -1
	}
	return s.index[best]
}
