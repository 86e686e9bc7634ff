package balance

import (
	"math"
	"sync/atomic"
	"time"
)

// ewma picks the cheaper of two candidates. The cost of a candidate is its recent latency
// times its requests in progress (Finagle's Peak EWMA).
// Like least_request, it ignores the cost in one pick of 64. Latencies decay with time,
// so a slow candidate is tried again.
type ewma struct {
	twoChoices
	latency []*Latency
}

func newEWMA(candidates []Candidate) Balancer {
	e := new(ewma)
	e.init(candidates)
	for _, i := range e.index {
		e.latency = append(e.latency, candidates[i].Latency)
	}
	return e
}

func (e *ewma) Pick(o PickOptions) int {
	return e.pickBetter(&o, func(x, y int) bool { return e.cost(x, o.Now) > e.cost(y, o.Now) })
}

// unknownCost is the latency, in seconds, of a candidate that has requests in progress but
// has not responded yet. It keeps a new candidate from getting most of the requests.
const unknownCost = 10

func (e *ewma) cost(i int, now time.Duration) float64 {
	active := e.active[i].Load()
	latency := e.latency[i].Seconds(now)
	if latency == 0 && active > 0 {
		latency = unknownCost
	}
	return latency * float64(active+1) / float64(e.weight[i])
}

// Latency is a moving average of the response times of a backend. It rises to a longer time
// at once, falls slowly, and decays without observations. The zero value is ready for use.
// Its methods may be called concurrently.
type Latency struct {
	// packed holds the average in seconds as a float32 in the upper half, and the time of
	// the last observation in milliseconds in the lower half.
	packed atomic.Uint64
}

// latencyTau is the time constant: after it an observation has 1/e of its weight.
const latencyTau = 10 * time.Second

// Observe adds a response that took some time and arrived at now, on any monotonic clock.
func (l *Latency) Observe(now, took time.Duration) {
	for {
		old := l.packed.Load()
		was, kept := unpack(old, now)
		seconds := took.Seconds()
		if seconds < was {
			// The average decays by the time since the last observation, not by
			// their number.
			seconds = was*kept + seconds*(1-kept)
		}
		if l.packed.CompareAndSwap(old, pack(seconds, now)) {
			return
		}
	}
}

// ObserveAtLeast adds a response that did not arrive within some time. It never lowers the
// average.
func (l *Latency) ObserveAtLeast(now, waited time.Duration) {
	if waited.Seconds() > l.Seconds(now) {
		l.Observe(now, waited)
	}
}

// Seconds returns the average at now, and 0 if there was no observation.
func (l *Latency) Seconds(now time.Duration) float64 {
	was, kept := unpack(l.packed.Load(), now)
	return was * kept
}

func pack(seconds float64, now time.Duration) uint64 {
	return uint64(math.Float32bits(float32(seconds)))<<32 | uint64(uint32(now.Milliseconds()))
}

// unpack returns the average at the last observation, and the factor by which it has
// decayed since. now may be slightly earlier than that, because each thread has its own
// clock.
func unpack(packed uint64, now time.Duration) (seconds, kept float64) {
	seconds = float64(math.Float32frombits(uint32(packed >> 32)))
	since := int32(uint32(now.Milliseconds()) - uint32(packed))
	if seconds == 0 || since <= 0 {
		return seconds, 1
	}
	return seconds, math.Exp(-float64(since) / float64(latencyTau.Milliseconds()))
}
