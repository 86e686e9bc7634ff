package balance

import (
	"cmp"
	"math"
	"time"
)

// ewma gives the candidates turns by weight, and passes a turn on if another one would respond sooner. So idle and
// equal candidates get exactly their shares.
//
// The cost of a candidate is the number of requests that wait for it, times its slowness (as in Finagle's peak EWMA).
// As in Prequal (Wydrowski et al., NSDI 2024), the requests in flight are the main signal, since they are never out of
// date. Slowness is 1 unless the Monitor has found a clear difference.
type ewma struct {
	twoChoices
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
)

func (e *ewma) Pick(o PickOptions) int {
	best := e.nextAllowed(&o)
	if best < 0 {
		return -1
	}
	n, s := len(e.index), e.stats[best]
	if n == 1 || e.monitor.isTrialDue(s, e.active[best], o.Now) || s.IsSuspended() && e.monitor.Overflows(o.Random) {
		return e.index[best]
	}
	if o.IsConnection {
		return e.index[e.leastConnected(best, &o)]
	}
	choices := maxChoices
	if typical := time.Duration(e.monitor.typical.Load()); typical > 0 && typical < fastPool && s.slowness.Load() == 0 {
		choices = 2
	}
	own, errors := e.cost(best, o.Now), s.Errors(o.Now)
	least := (own - turnCredit) / float64(e.weight[best])
	if s.IsSuspended() || s.slowness.Load() != 0 || own > 1 && s.Silence(o.Now) > e.monitor.Late() {
		errors = max(errors, maxErrors-1) // a few errors of another one are probably those of its requests
	}
	idle := (1 - switchCredit) / float64(e.max) // no other candidate can cost less
	turn, start := best, below(o.Random, n-1)
	for k := 0; k < min(choices, n)-1 && least > idle; k++ {
		i := (turn + 1 + (start+k)%(n-1)) % n
		if o.excludes(e.index[i]) || e.stats[i].Errors(o.Now) > errors {
			continue
		}
		if cost := (e.cost(i, o.Now) - switchCredit) / float64(e.weight[i]); cost < least {
			best, least = i, cost
		}
	}
	return e.index[best]
}

// The candidate with the turn does not count the new request, so it keeps the turn while it is idle, whatever its weight.
// The others count most of it, so they need one request less at the same weight.
const turnCredit, switchCredit = 1, 0.25

func (e *ewma) waiting(i int) int64 { return max(0, e.active[i].Load()-e.stats[i].Streams.Load()) }

// cost is 1 for an idle and healthy candidate. Slowness counts twice: it delays a request for certain, while other requests
// do so only if the backend has no free worker.
func (e *ewma) cost(i int, now time.Duration) float64 {
	s, waiting := e.stats[i], e.waiting(i)
	if s.IsSuspended() {
		return math.Inf(1)
	}
	slowness := max(1, float64(s.slowness.Load())/100)
	if waiting > 1 { // a backend that hangs produces no latencies; a single request may just be expensive
		if silence, late := s.Silence(now), e.monitor.Late(); silence > late {
			slowness = max(slowness, min(2*float64(silence)/float64(late), maxSlowness))
		}
	}
	return float64(waiting+1) * slowness * slowness
}
