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
	draw        alias
	stats       []*Stats
	connections func(i int) int
}

func (c *twoChoices) init(candidates []Candidate, o Options) {
	c.roundRobin.init(candidates, o)
	c.draw = newAlias(c.weight)
	for _, i := range c.index {
		c.stats = append(c.stats, candidates[i].Stats)
	}
	if c.connections = o.Connections; c.connections == nil {
		c.connections = func(i int) int { return int(candidates[i].Active.Load()) }
	}
}

// leastConnected returns the candidate with the fewest connections per weight, and prefers the one with the turn. A
// connection stays for long, so two choices are too few: a backend that has restarted would not catch up.
func (c *twoChoices) leastConnected(turn int, o *PickOptions) int {
	n := len(c.index)
	best, least := turn, float64(c.connections(c.index[turn]))/float64(c.weight[turn])
	start := below(o.Random, n)
	for k := 0; k < min(n, maxCompared) && least > 0; k++ {
		i := (start + k) % n
		if o.excludes(c.index[i]) || c.stats[i].Errors(o.Now) > c.stats[turn].Errors(o.Now) {
			continue
		}
		if cost := (float64(c.connections(c.index[i])) + 1 - switchCredit) / float64(c.weight[i]); cost < least {
			best, least = i, cost
		}
	}
	return best
}

// exploreBits makes one pick in 64 ignore the load. A slow backend always has more requests
// in progress than the others. Without these picks it would get no request when it has
// recovered.
const exploreBits = 6

func newLeastRequest(candidates []Candidate, o Options) Balancer {
	l := new(leastRequest)
	l.init(candidates, o)
	return l
}

func (l *leastRequest) Pick(o PickOptions) int {
	if !o.IsConnection {
		return l.pickBetter(&o, l.busier)
	}
	if turn := l.nextAllowed(&o); turn >= 0 {
		return l.index[l.leastConnected(turn, &o)]
	}
	return -1
}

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
	if explore := random<<(64-exploreBits) == 0; !explore && worse(i, j) && c.stats[j].Errors(o.Now) <= c.stats[i].Errors(o.Now)+1 {
		i, j = j, i
	}
	for _, k := range [...]int{i, j} {
		if at := c.index[k]; !o.excludes(at) {
			return at
		}
	}
	return c.bestAllowed(below(next(random), len(c.index)), o, worse)
}

// maxCompared limits the candidates that bestAllowed and leastConnected compare.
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
