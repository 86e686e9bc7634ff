package balance

// leastRequest picks the candidate with the fewest requests and connections in progress per weight, as HAProxy's
// leastconn does. The candidates take turns, and one keeps its turn unless another is less busy. So idle candidates get
// exactly their shares.
//
// Successive turns also use adjacent memory, of which the processor prefetches the next part.
// If all picks of 10 000 candidates are random, nearly all memory of a backend is in no cache.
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
	// maxCompared bounds the candidates that leastBusy compares. Two would be too few: a backend that has restarted
	// would not catch up with the long-lived connections of the others.
	maxCompared = 64
	// newRequest is how much the new request adds to the load of a candidate that does not have the turn. At equal
	// weights, such a candidate needs one request less to win.
	newRequest = 0.75
)

// leastBusy returns the candidate with the least in progress per weight, and prefers the one with the turn.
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

// idleCost is the least that a candidate without the turn can cost.
func (l *leastRequest) idleCost() float64 { return newRequest / float64(l.max) }
