package balance

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"
	"time"
)

// Latencies are averaged as logarithms, so that one expensive request among cheap ones changes little. Finagle's peak
// EWMA follows each such request instead, and equal backends then get unequal shares.
const (
	latencyFloor = 5 * time.Millisecond // is added to each latency, because smaller differences are noise

	backendSpan = 4   // samples in the average of a backend
	poolSpan    = 64  // and in those of a pool
	maxStep     = 1.8 // a sample counts as at most e^1.8 = 6 times the average

	// A backend is slow at twice the latency of the others, if that is also slowDeviations times the standard deviation
	// of a single request. That is about 3 standard deviations of an average over backendSpan.
	slowDeviations = 1.2
	maxSlowness    = 16
	firstSlowTrial = 250 * time.Millisecond
)

func logOf(d time.Duration) float64 { return math.Log(float64(d + latencyFloor)) }

func durationOf(log float64) time.Duration { return time.Duration(math.Exp(min(log, 40))) }

// average is an exponentially weighted moving average. Until it has a span of samples, it is their mean.
type average struct {
	value   float64
	samples int
}

func (a *average) add(x float64, span int) {
	a.samples = min(a.samples+1, span)
	a.value += (x - a.value) / float64(a.samples)
}

// poolLatency describes the backends that are not slow.
type poolLatency struct {
	mean     average
	variance average // of a request from the average of its backend
}

// observeLatency updates the averages, and decides whether s is slow.
func (m *Monitor) observeLatency(s *Stats, now time.Duration, o *Outcome) {
	x, pool, wasSlow := logOf(o.Latency), &m.latency, s.slowness.Load() != 0
	step := x - s.latency.value
	if o.Result == Abandoned && step < 0 { // only a lower bound is known
		return
	}
	if !wasSlow && o.Result == Succeeded && s.latency.samples > 0 {
		pool.mean.add(x, poolSpan)
		pool.variance.add(step*step, poolSpan)
	}
	if s.latency.samples == backendSpan && !wasSlow {
		step = min(max(step, -maxStep), maxStep)
	}
	s.latency.add(s.latency.value+step, backendSpan)
	if pool.variance.samples < poolSpan/4 {
		if o.Result == Succeeded {
			storeRoughly(&m.late, max(4*durationOf(max(x, pool.mean.value)), minGuessedLate))
		}
		return
	}
	deviation := math.Sqrt(pool.variance.value)
	storeRoughly(&m.typical, durationOf(pool.mean.value))
	storeRoughly(&m.late, max(durationOf(pool.mean.value+max(math.Ln2, 2*deviation)), minLate))

	others, known := m.medianOfOthers(s)
	excess, limit := s.latency.value-others, max(math.Ln2, slowDeviations*deviation)
	if !known || s.latency.samples < backendSpan || excess < limit {
		if wasSlow {
			s.slowness.Store(0)
		}
		return
	}
	s.slowness.Store(int32(100 * min(math.Exp(excess), maxSlowness)))
	switch {
	case s.IsSuspended(): // its failures decide about trials
	case !wasSlow:
		s.backoff = 0
		s.backOff(now, firstSlowTrial)
	case x-others < limit:
		s.nextTrial.Store(int64(now))
	case o.Trial:
		s.backOff(now, firstSlowTrial)
	}
}

// Slowness returns the latency of a backend in multiples of that of its pool, up to 16; 0: it is about the same.
func (s *Stats) Slowness() int { return int(s.slowness.Load() / 100) }

// storeRoughly ignores changes of less than an eighth, because all threads read the value.
func storeRoughly(to *atomic.Int64, d time.Duration) {
	if (d - time.Duration(to.Load())).Abs() > d/8 {
		to.Store(int64(d))
	}
}

// medianOfOthers returns the lower median of the averages of up to eight other backends.
func (m *Monitor) medianOfOthers(s *Stats) (median float64, known bool) {
	others := make([]float64, 0, 8)
	m.random = next(m.random)
	start := below(m.random, len(m.members))
	for k := range min(len(m.members), cap(others)) {
		if other := m.members[(start+k)%len(m.members)]; other != s && other.latency.samples == backendSpan && !other.IsSuspended() {
			others = append(others, other.latency.value)
		}
	}
	if len(others) == 0 {
		return 0, false
	}
	slices.Sort(others)
	return others[(len(others)-1)/2], true
}

// minGuessedLate applies while the variation of requests is unknown.
const minLate, minGuessedLate = 50 * time.Millisecond, 500 * time.Millisecond

// Late returns a time that few responses of the pool exceed: at least 50 ms, and 1 s before the first.
func (m *Monitor) Late() time.Duration { return cmp.Or(time.Duration(m.late.Load()), time.Second) }

// LongPoll returns the time after which a request is a stream if its backend responds to others.
func (m *Monitor) LongPoll() time.Duration { return max(maxBackoff, m.Late()) }
