package balance

import (
	"cmp"
	"time"
)

// ewma gives the candidates turns by weight, and passes a turn on if another one would respond sooner. So idle and
// equal candidates get exactly their shares.
//
// The cost of a candidate is the number of requests that wait for it, times its slowness (as in Finagle's peak EWMA).
// As in Prequal (Wydrowski et al., NSDI 2024), the requests in flight are the main signal, since they are never out of
// date. Slowness is 1 unless the Monitor has found a clear difference.
//
// The fastest backend may be one that serves a wrong page. So a candidate that takes the turn of another runs into debt,
// which only its own turns repay.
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
	// maxChoices bounds the candidates whose counters a pick reads. Other cores write them.
	maxChoices = 8
	// In a pool that responds within fastPool a short queue costs little, and requests are many. It has two choices.
	fastPool = latencyFloor + 2*time.Millisecond

	// Debt is in percent of a request. For each own turn, a candidate may get 1.55 requests. It may be 4 requests ahead of
	// that, so from 80 turns on it has at most 1.6 times its share.
	earnedPerTurn = 155
	maxDebt       = 400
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
	case o.KeepsTurn:
	case s.penalty.Load() != 0, s.Waiting() > 0 && !e.monitor.isOverlooked(s, o.Now):
		best = e.cheapest(turn, &o)
	}
	if best == turn {
		s.repay(earnedPerTurn - 100)
	} else {
		s.repay(earnedPerTurn)
		e.stats[best].debt.Add(100)
	}
	return e.index[best]
}

func (s *Stats) repay(amount int32) {
	if debt := s.debt.Load(); debt > 0 {
		s.debt.Add(-min(debt, amount))
	}
}

// nextServing returns the candidate with the next turn, or -1. If that one fails or has stopped, its turn goes to a random
// other one by weight, however fast that is.
func (e *ewma) nextServing(o *PickOptions) int {
	turn := e.nextAllowed(o)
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

func (e *ewma) serves(i int, o *PickOptions) bool {
	s := e.stats[i]
	if s.IsSuspended() {
		return s.isTrialDue(o.Now) || e.monitor.Overflows(o.Random)
	}
	return !s.hasStopped(o.Now) || e.monitor.isOverlooked(s, o.Now) || e.monitor.hasFarFasterPeer(s)
}

// cheapest compares the candidate that has the turn with a few others.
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
		errors = max(errors, maxErrors-1) // a few errors of another one are probably those of its requests
	}
	best, least := turn, e.cost(turn, compared, o.Now)/float64(e.weight[turn])
	for k := 0; k < others && least > e.idleCost(); k++ {
		i := other(k)
		if c := e.stats[i]; o.excludes(e.index[i]) || c.debt.Load() > maxDebt-100 || c.IsSuspended() || c.requestErrors.Count(o.Now) > errors {
			continue
		}
		if cost := (e.cost(i, compared, o.Now) + newRequest) / float64(e.weight[i]); cost < least {
			best, least = i, cost
		}
	}
	return best
}

// group sums the candidates of a pick in a pool with long polls. It is zero in other pools.
type group struct{ waiting, weight float64 }

func (g *group) add(s *Stats, weight uint64) {
	g.waiting += float64(s.Waiting())
	g.weight += float64(weight)
}

// cost is 0 for an idle and healthy candidate. Slowness counts twice: it delays a request for certain, while other requests
// do so only if the backend has no free worker.
func (e *ewma) cost(i int, compared group, now time.Duration) float64 {
	s := e.stats[i]
	load, slowness := float64(s.Waiting()), 1.0
	if penalty := s.penalty.Load(); penalty != 0 {
		// The penalty is as old as the last trial. Since then, the others may have slowed down under its requests.
		slowness = max(1, min(float64(penalty)/100, float64(s.recentLatency.Load())/float64(e.monitor.typical.Load())))
	}
	if compared.weight > 0 {
		// Polls spread evenly. If far more requests wait here than elsewhere, they are stuck, even though quick
		// ones overtake them. That happens when a web server still sends files while its application hangs.
		weight := float64(e.weight[i])
		expected := (compared.waiting - load) / (compared.weight - weight) * weight
		load = max(float64(s.backlog()), load-2*expected-4)
	} else if silence, late := s.Silence(now), e.monitor.Late(); silence > late && load > 1 {
		// A backend that hangs produces no latencies. A single request may just be expensive.
		slowness = max(slowness, min(2*float64(silence)/float64(late), maxSlowness))
	}
	return (load+1)*slowness*slowness - 1
}
