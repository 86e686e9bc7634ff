package balance

// leastRequest picks the candidate with the fewest requests and connections in progress per unit of weight, like
// HAProxy's leastconn. The candidates take turns, and each candidate keeps its turn unless another candidate is less
// busy. So idle candidates get exactly their shares.
//
// Taking turns is also faster, because successive turns use adjacent memory, which the processor prefetches. With
// random picks among 10 000 candidates, nearly every access to a backend would be a cache miss.
type leastRequest struct {
	roundRobin
	stats      []*Stats
	inProgress func(i int) int
}

func newLeastRequest(candidates []Candidate, o Options) Balancer {
	l := new(leastRequest)
	l.init(candidates, o)
	return l
}

func (l *leastRequest) init(candidates []Candidate, o Options) {
	l.roundRobin.init(candidates, o)
	for _, i := range l.index {
		l.stats = append(l.stats, candidates[i].Stats)
	}
	l.inProgress = o.InProgress
	if l.inProgress == nil {
		l.inProgress = func(i int) int { return int(candidates[i].Active.Load()) }
	}
}

func (l *leastRequest) Pick(o PickOptions) int {
	if turn := l.nextAllowed(&o); turn >= 0 {
		return l.index[l.leastBusy(turn, &o)]
	}
	return -1
}

const (
	// maxCompared bounds how many candidates leastBusy compares. Comparing just two, as is usual, does not work for
	// long-lived connections: a restarted backend would seldom be one of the two, and would never catch up with the
	// backends that kept their connections.
	maxCompared = 64
	// newRequest favours the candidate whose turn it is. It is added to the load of all other candidates. So at equal
	// weights, another candidate takes the turn only if it has fewer requests in progress.
	newRequest = 0.75
)

// leastBusy returns the candidate with the least load per unit of weight, preferring the candidate whose turn it is.
func (l *leastRequest) leastBusy(turn int, o *PickOptions) int {
	n, errors := len(l.index), l.stats[turn].ErrorsOf(o.IsConnection).Count(o.Now)
	best, least := turn, float64(l.inProgress(l.index[turn]))/float64(l.weight[turn])
	start := below(o.Random, n)
	for k := 0; k < min(n, maxCompared) && least > l.idleCost(); k++ {
		i := (start + k) % n
		if i == turn || o.excludes(l.index[i]) || l.stats[i].ErrorsOf(o.IsConnection).Count(o.Now) > errors {
			continue
		}
		if cost := (float64(l.inProgress(l.index[i])) + newRequest) / float64(l.weight[i]); cost < least {
			best, least = i, cost
		}
	}
	return best
}

// idleCost is the lowest possible cost of a candidate that does not have the turn.
func (l *leastRequest) idleCost() float64 { return newRequest / float64(l.max) }
