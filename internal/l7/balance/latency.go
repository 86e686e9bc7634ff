package balance

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"
	"time"
)

// Latencies are averaged as logarithms, so that one expensive request among cheap requests barely moves the average. By
// contrast, Finagle's peak EWMA jumps with each expensive request, and so gives equal backends unequal shares.
const (
	latencyFloor = 5 * time.Millisecond // added to each latency, because smaller differences are noise

	backendSpan = 4   // samples in a backend's recent average
	poolSpan    = 64  // samples in a pool's averages
	usualSpan   = 256 // samples in a backend's long-term average
	maxStep     = 1.8 // a sample counts as at most e^1.8 = 6 times the average

	// A backend counts as slow if its recent latency is at least twice that of the other backends. To rule out chance,
	// the difference must also be at least slowDeviations standard deviations of a single request's latency.
	//
	// 1.2 is stricter than it looks, because the recent latency is an average, which varies less than single requests
	// do. It equals about 3 standard deviations of that average.
	slowDeviations = 1.2
	maxSlowness    = 16
	firstSlowTrial = 250 * time.Millisecond

	// A new backend is slow at first, and needs requests to warm up its caches and JIT compilers. So it gets a grace
	// period, in which it may be slower than its pool without being avoided. The period ends once the backend has
	// served for this long and has usualSpan samples.
	warmUp = time.Minute
)

func logOf(d time.Duration) float64 { return math.Log(float64(d + latencyFloor)) }

func durationOf(log float64) time.Duration { return time.Duration(math.Exp(min(log, 40))) }

// average is an exponentially weighted moving average. Until a full span of samples has arrived, the value is the plain
// mean of the samples.
type average struct {
	value   float64
	samples int
}

func (a *average) add(x float64, span int) {
	a.samples = min(a.samples+1, span)
	a.value += (x - a.value) / float64(a.samples)
}

// poolLatency describes the latency of a pool's backends, leaving out the slow backends.
type poolLatency struct {
	mean     average
	variance average // squared deviation of a request from its own backend's average
}

// backendLatency describes one backend's latency since the backend last joined the pool or restarted.
type backendLatency struct {
	ahead  average // log of the recent values of Outcome.Ahead; see forecastLatency
	recent average
	usual  average       // the long-term average; frozen while the backend is avoided
	since  time.Duration // the time of the first sample

	lastSuccess time.Duration
}

func (s *Stats) forgetLatency() {
	s.latency, s.hadQueue = backendLatency{}, false
	s.usualLatency.Store(0)
	s.slowness.Store(0)
	s.penalty.Store(0)
}

// observeLatency updates the averages, and decides whether s is slow.
func (m *Monitor) observeLatency(s *Stats, now time.Duration, o *Outcome) {
	x, own, pool, wasAvoided := logOf(o.Latency), &s.latency, &m.latency, s.penalty.Load() != 0
	step := x - own.recent.value
	switch {
	case o.Result == Abandoned && step < 0:
		// Ignore the sample. It looks fast only because the client gave up; the real latency is unknown.
		return
	case o.IsOvertaken && step > maxStep:
		// Ignore the sample. It is a long poll or an expensive request, and says nothing about the backend.
		return
	case own.recent.samples == 0:
		own.since = now
	case !wasAvoided && o.Result == Succeeded:
		pool.mean.add(x, poolSpan)
		pool.variance.add(step*step, poolSpan)
	}
	if own.recent.samples == backendSpan && !wasAvoided {
		step = min(max(step, -maxStep), maxStep)
	}
	own.recent.add(own.recent.value+step, backendSpan)
	if o.Result == Succeeded {
		own.lastSuccess, s.hadQueue = now, o.Ahead > 0 && m.load.isHigh(x)
	}
	if !wasAvoided && o.Result == Succeeded {
		own.usual.add(x, usualSpan)
		storeRoughly(&s.usualLatency, durationOf(own.usual.value))
	}
	if pool.variance.samples < poolSpan/4 {
		if o.Result == Succeeded {
			storeRoughly(&m.late, max(4*durationOf(max(x, pool.mean.value)), minGuessedLate))
		}
		return
	}
	deviation := math.Sqrt(pool.variance.value)
	storeRoughly(&m.typical, durationOf(pool.mean.value))
	storeRoughly(&m.late, max(durationOf(pool.mean.value+max(math.Ln2, 2*deviation)), minLate))

	// A backend that has slowed down is avoided only if it is also slower than the other backends. If those backends
	// are just as slow, moving requests to them gains nothing.
	limit := max(math.Ln2, slowDeviations*deviation)
	peers, majority, fastest := m.latencyOfOthers(s)
	storeRoughly(&m.farSlower, max(thrice(durationOf(fastest)), durationOf(fastest+2*deviation)))
	expected := max(peers, own.usual.value)
	s.slowness.Store(own.slowness(min(expected, majority), limit))
	if isWarm := own.usual.samples == usualSpan && now-own.since > warmUp+m.policy.SlowStart; isWarm {
		expected = min(expected, majority)
	}
	penalty := own.slowness(expected, limit)
	storeRoughly(&s.recentLatency, durationOf(own.recent.value))
	s.penalty.Store(penalty)
	switch {
	case penalty == 0:
	case s.IsSuspended(): // nothing to do: outlier.go schedules the trials of a suspended backend
	case !wasAvoided:
		s.backoff = 0
		s.backOff(now, firstSlowTrial)
	case x-expected < limit:
		s.nextTrial.Store(int64(now))
	case o.Trial:
		s.backOff(now, firstSlowTrial)
	}
}

// slowness returns the recent latency as a percentage of the expected latency: 300 means three times as slow. It
// returns 0 if the recent latency exceeds the expected one by less than limit. Both arguments are on a logarithmic
// scale.
func (l *backendLatency) slowness(expected, limit float64) int32 {
	excess := l.recent.value - expected
	if l.recent.samples < backendSpan || excess < limit {
		return 0
	}
	return int32(100 * min(math.Exp(excess), maxSlowness))
}

// Slowness returns how many times slower than expected the backend is, up to 16. The expected latency comes from the
// backend's own past, or from the majority of its pool. The result is 0 if the backend is not slow.
func (s *Stats) Slowness() int { return int(s.slowness.Load() / 100) }

// storeRoughly stores d unless d differs from the stored value by less than an eighth. Writes are kept rare because all
// threads read the value.
func storeRoughly(to *atomic.Int64, d time.Duration) {
	if (d - time.Duration(to.Load())).Abs() > d/8 {
		to.Store(int64(d))
	}
}

// latencyOfOthers samples up to eight backends, and returns three latencies as logarithms:
//   - peers: the lower median of the backends other than s.
//   - majority: the latency that more than half of the sample achieves, both by number and by weight.
//   - fastest: the lowest recent latency, including that of s.
//
// A result is infinite if there are too few backends to compute it. For example, in a pool of two, the one other
// backend is not a majority.
//
// A backend that suddenly gets faster may have stopped doing its work. So the first two results use each backend's
// recent or usual latency, whichever is higher.
func (m *Monitor) latencyOfOthers(s *Stats) (peers, majority, fastest float64) {
	fastest = s.latency.recent.value
	latency := func(s *Stats) float64 { return max(s.latency.recent.value, s.latency.usual.value) }
	others, number, weight := make([]*Stats, 0, maxChoices), 1, s.weight
	m.random = next(m.random)
	start := below(m.random, len(m.members))
	for k := range min(len(m.members), maxChoices) {
		other := m.members[(start+k)%len(m.members)]
		if other == s || other.IsSuspended() {
			continue
		}
		number, weight = number+1, weight+other.weight
		if other.latency.recent.samples == backendSpan {
			others = append(others, other)
			fastest = min(fastest, other.latency.recent.value)
		}
	}
	if len(others) == 0 {
		return math.Inf(1), math.Inf(1), math.Inf(1)
	}
	slices.SortFunc(others, func(a, b *Stats) int { return cmp.Compare(latency(a), latency(b)) })
	peers = latency(others[(len(others)-1)/2])
	faster := 0
	for i, other := range others {
		faster += other.weight
		if 2*(i+1) > number && 2*faster > weight {
			return peers, latency(other), fastest
		}
	}
	return peers, math.Inf(1), fastest
}

// hasFarFasterPeer reports whether another backend responds in under a third of the time that s usually needs. That
// backend may be broken, and send the same page at once for every URL. Comparing s with it would be unfair: s would
// seem to be the only backend that keeps long polls waiting, or that fails on bad URLs.
func (m *Monitor) hasFarFasterPeer(s *Stats) bool {
	limit := m.farSlower.Load()
	return limit > 0 && s.usualLatency.Load() > limit
}

// thrice triples a latency. Both the argument and the result include the 5 ms of latencyFloor, which is not tripled. So
// 15 ms (5 + 10) becomes 35 ms (5 + 30). The result is always at least 5 ms above the argument.
func thrice(latency time.Duration) time.Duration {
	return latency + max(2*(latency-latencyFloor), latencyFloor)
}

// These are lower bounds for Late. minGuessedLate applies until the variance of the latencies is known.
const minLate, minGuessedLate = 50 * time.Millisecond, 500 * time.Millisecond

// Late returns a latency that few of the pool's responses exceed. The result is at least 50 ms, and is 1 s until the
// first response.
func (m *Monitor) Late() time.Duration { return cmp.Or(time.Duration(m.late.Load()), time.Second) }
