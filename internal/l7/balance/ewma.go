package balance

import (
	"cmp"
	"time"
)

// ewma gives the candidates turns by weight, but passes a turn to another candidate that would respond sooner. So idle
// or equal candidates get exactly their shares.
//
// A candidate's cost is the number of requests waiting for the candidate, times the candidate's slowness (as in
// Finagle's peak EWMA). As in Prequal (Wydrowski et al., NSDI 2024), requests in flight are the main signal, because
// that count is never out of date. Slowness is 1 unless the Monitor has found a clear difference.
//
// The fastest backend may be fast only because it serves a wrong page, so its share is capped. To enforce the cap, each
// turn that a candidate takes from another adds to its debt, and each of its own turns pays some debt off. A candidate
// with too much debt cannot take further turns; see earnedPerTurn.
//
// ewma does not even out long queues; see PickOptions.HasLongQueues. If it did, requests might time out at every
// backend, instead of only at the slowest one.
type ewma struct {
	leastRequest
	monitor *Monitor
}

func newEWMA(candidates []Candidate, o Options) Balancer {
	e := &ewma{monitor: cmp.Or(o.Monitor, new(Monitor))}
	e.init(candidates, o)
	return e
}

const (
	// maxChoices bounds how many candidates' counters one pick reads. Each read is costly, because other cores write
	// those counters.
	maxChoices = 8
	// fastPool is the typical latency below which a pool counts as fast. In a fast pool, a pick normally compares only
	// two candidates, because picks are frequent and a short queue costs little.
	fastPool = latencyFloor + 2*time.Millisecond

	// These constants cap a candidate's share of the requests. Their unit is a hundredth of a request. Each of a
	// candidate's own turns entitles it to 1.55 requests, and it may overdraw this allowance by 4 requests.
	//
	// For example, a candidate with 80 turns gets at most 80*1.55 + 4 = 128 requests, or 1.6 times its share.
	//
	// A candidate can save 8 requests of an allowance that it does not use. It needs them when expensive requests occupy
	// the other candidates for a second or two.
	earnedPerTurn = 155
	maxDebt       = 400
	maxCredit     = 800
)

func (e *ewma) Pick(o PickOptions) int {
	turn := e.nextServing(&o)
	if turn < 0 {
		return -1
	}
	s, best := e.stats[turn], turn
	switch {
	case len(e.index) == 1, s.IsSuspended(), s.isTrialDue(o.Now):
	case o.IsConnection:
		return e.index[e.leastBusy(turn, &o)]
	case o.HasLongQueues:
	case s.penalty.Load() != 0, s.Waiting() > 0 && !e.monitor.isOverlooked(s, o.Now):
		best = e.cheapest(turn, &o)
	}
	var earned int32
	if len(o.Excluded) == 0 { // otherwise a client whose requests are retried could raise the allowance
		earned = earnedPerTurn
	}
	if best == turn {
		s.repay(max(0, earned-100))
	} else {
		s.repay(earned)
		e.stats[best].debt.Add(100)
	}
	return e.index[best]
}

func (s *Stats) repay(amount int32) {
	if debt := s.debt.Load(); debt > -maxCredit {
		s.debt.Add(-min(debt+maxCredit, amount))
	}
}

// nextServing returns the candidate whose turn is next, or -1. If that candidate is failing or has stopped, the turn
// goes to another candidate, chosen at random by weight regardless of speed.
func (e *ewma) nextServing(o *PickOptions) int {
	turn := e.nextTurn(o)
	if turn < 0 || e.serves(turn, o) {
		return turn
	}
	o.OutOfTurn = true
	for range maxCompared {
		if i := e.nextAllowed(o); e.serves(i, o) {
			return i
		}
	}
	return turn
}

// nextTurn is nextAllowed, except that a retry uses up only one turn. If it skipped the candidates that it has tried, it
// would leave the rotation at the same place each time, and so change the shares of all other requests.
func (e *ewma) nextTurn(o *PickOptions) int {
	if len(o.Excluded) > 0 && len(e.index) > 0 {
		if i, ok := e.turn(o); ok && !o.excludes(e.index[i]) {
			return i
		}
		o.OutOfTurn = true
	}
	return e.nextAllowed(o)
}

func (e *ewma) serves(i int, o *PickOptions) bool {
	s := e.stats[i]
	if s.IsSuspended() {
		return s.isTrialDue(o.Now) || e.monitor.NeedsSuspended(o.Random)
	}
	return o.HasLongQueues || !s.hasStopped(o.Now) || e.monitor.isOverlooked(s, o.Now) || e.monitor.hasFarFasterPeer(s)
}

// cheapest compares the candidate whose turn it is with a few other candidates, and returns the candidate with the
// lowest cost.
func (e *ewma) cheapest(turn int, o *PickOptions) int {
	n, s := len(e.index), e.stats[turn]
	others := min(maxChoices, n) - 1
	if typical := time.Duration(e.monitor.typical.Load()); typical > 0 && typical < fastPool && s.penalty.Load() == 0 {
		others = 1
	}
	start := below(o.Random, n-1)
	other := func(k int) int { return (turn + 1 + (start+k)%(n-1)) % n }

	var compared group
	if e.monitor.hasPolls(o.Now) {
		compared.add(s, e.weight[turn])
		for k := range others {
			compared.add(e.stats[other(k)], e.weight[other(k)])
		}
	}
	errors := s.requestErrors.Count(o.Now)
	if s.penalty.Load() != 0 || s.Silence(o.Now) > e.monitor.Late() && s.backlog() > 1 {
		// Normally, a candidate cannot take a turn from one that has fewer errors. But s looks slow or hung, so relax
		// that rule. A few errors at another candidate were probably caused by bad requests.
		errors = max(errors, maxErrors-1)
	}
	best, least := turn, e.cost(turn, compared, o)/float64(e.weight[turn])
	for k := 0; k < others && least > e.idleCost(); k++ {
		i := other(k)
		if c := e.stats[i]; o.excludes(e.index[i]) || c.debt.Load() > maxDebt-100 || c.IsSuspended() ||
			c.requestErrors.Count(o.Now) > errors {
			continue
		}
		if cost := (e.cost(i, compared, o) + newRequest) / float64(e.weight[i]); cost < least {
			best, least = i, cost
		}
	}
	return best
}

// group holds the total waiting requests and the total weight of the candidates that one pick compares. It is filled in
// only if the pool has long polls.
type group struct{ waiting, weight float64 }

func (g *group) add(s *Stats, weight uint64) {
	g.waiting += float64(s.Waiting())
	g.weight += float64(weight)
}

// cost estimates how long a request would wait at candidate i. It returns 0 for an idle and healthy candidate. Slowness
// is squared to give it more weight than the number of waiting requests. A slow backend delays every request, whereas
// waiting requests cause a delay only if the backend has no free worker.
func (e *ewma) cost(i int, compared group, o *PickOptions) float64 {
	s := e.stats[i]
	load, slowness := float64(s.Waiting()), 1.0
	if penalty := s.penalty.Load(); penalty != 0 {
		// The penalty says how much slower than expected this backend was at its last trial request. Since then, the
		// other backends have taken over its requests, and may have slowed down too. So also compare this backend with
		// the pool's current latency, and use the smaller factor.
		slowness = max(1, min(float64(penalty)/100, float64(s.recentLatency.Load())/float64(e.monitor.typical.Load())))
	}
	if compared.weight > 0 {
		// The pool has long polls, so normally only the backlog counts as load (see load.go). But stuck requests can
		// look like long polls. For example, a web server may still send files while its application hangs. Real long
		// polls spread evenly over the backends. So if far more requests wait here than at the others, count the excess
		// as load.
		weight := float64(e.weight[i])
		expected := (compared.waiting - load) / (compared.weight - weight) * weight
		load = max(float64(s.backlog()), load-2*expected-4)
	} else if silence, late := s.Silence(o.Now), e.monitor.Late(); silence > late && s.backlog() > 1 {
		// A backend that hangs produces no latency samples, so the length of its silence is used instead. This applies
		// only if several requests in a row are waiting, because a single or overtaken request may just be expensive.
		slowness = max(slowness, min(2*float64(silence)/float64(late), maxSlowness))
	}
	return (load+1)*slowness*slowness - 1
}
