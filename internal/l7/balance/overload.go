package balance

import (
	"math"
	"time"
)

// This file decides whether a pool is overloaded. Normally, a slow or failing backend is "spared": its requests go to
// the other backends. If those lack the capacity, their queues grow until all requests time out. That is worse than one
// backend's failures. So in an overloaded pool, every backend gets its normal share again.
//
// A pool counts as overloaded while its latency is far above the normal latency, called the baseline. It also counts as
// overloaded while the other backends fail most of their requests too. While a backend is suspended, a fast-growing queue
// is enough (see forecastLatency).
//
// High latency does not always come from a queue. The backends may share a database that has become slow. Normally, the
// baseline adapts to that within minutes. But the baseline is frozen while a backend is suspended, because it would
// otherwise also adapt to a queue that the suspension has caused.
//
// During a suspension, the monitor therefore watches the latency after every backend has got its share back. If the
// latency falls or keeps rising, the cause is a queue. If it stays constant, the cause is something else, such as the
// database. See plateau.go.

const (
	// A pool is overloaded when its latency has grown both by overloadFactor and by overloadDelay. For example, with a
	// baseline of 100 ms, the pool is overloaded above 350 ms.
	overloadFactor = 3
	overloadDelay  = 250 * time.Millisecond
	// A pool's latency may settle at a high level without any overload (see plateau.go). While a backend is suspended,
	// the latency may rise to plateauMargin times that level before it counts as overload. For example, if a slow
	// database keeps the latency at 500 ms, overload begins above 800 ms.
	plateauMargin = 1.6
	// overloadEnd adds hysteresis while a backend is suspended. An overload then ends only when the latency falls to
	// this fraction of the overload threshold. Otherwise the overload could keep switching on and off, and the latency
	// would never settle for long enough to be measured (see plateau.go).
	overloadEnd = 0.5
	// If the other backends' failure rate exceeds overloadFailing, avoiding a suspended backend is pointless, so it
	// gets its share again. The value must be high. Otherwise one popular URL that fails on all backends would be
	// enough to send requests to a dead backend.
	overloadFailing = 0.75
	// These constants shape the forecast of the latency; see forecastLatency. growthPadding is added to both counts of
	// requests, because a step from 1 to 3 requests is mere chance. growthExponent is above 1 because the padding also
	// hides a part of a real growth.
	growthPadding  = 4
	growthExponent = 1.5

	recentSpan   = 8    // samples in the recent latency
	failingSpan  = 32   // samples in the recent failure rate
	baselineSpan = 1024 // samples in the baseline
	minBaseline  = 32   // the first samples always count in the baseline, even those from sick backends
	// When the latency has more than doubled, the baseline adapts only slowly, with baselineLag as its time constant.
	// Otherwise the baseline of a busy pool would adapt in about 4 s, and a growing queue would soon count as normal.
	baselineLag = 2 * time.Minute
)

// poolLoad describes the recent attempts at the backends that are not suspended.
type poolLoad struct {
	recent, baseline average       // log of latency plus queue time: now, and while the pool was healthy
	sampledAt        time.Duration // when the last latency was added
	failing          float64       // the fraction of recent attempts that failed
	usualFailing     float64       // the same fraction over a longer time
	giveBack         giveBack
	noEjectionBefore time.Duration
	plateau          plateau
	looksQueued      bool    // the latency indicates a queue; see judgeLatency
	forecast         float64 // the last result of forecastLatency; 0 while no backend is suspended
}

// IsOverloaded reports whether the pool has no room for the requests of a slow or suspended backend.
func (m *Monitor) IsOverloaded() bool { return m.isOverloaded.Load() }

// NeedsSuspended reports whether a suspended backend should get a request, because the other backends have no room for
// it. That holds for all requests in an overloaded pool, and may hold for some requests afterwards (see giveBack).
// Pass the request's PickOptions.Random.
func (m *Monitor) NeedsSuspended(random uint64) bool {
	return m.IsOverloaded() || m.load.giveBack.includes(random)
}

// observeLoad takes a sample from a backend that is not suspended, and reports whether the sample ended any ejections.
func (m *Monitor) observeLoad(s *Stats, now time.Duration, o *Outcome, failed bool) (changed bool) {
	l := &m.load
	isSparing := m.suspended > 0 && !l.looksQueued && !m.IsOverloaded()
	l.usualFailing += (l.failing - l.usualFailing) / (4 * failingSpan)
	l.failing *= 1 - 1.0/failingSpan
	switch {
	case failed:
		l.failing += 1.0 / failingSpan
	case o.Latency >= 0 && o.Result != Rejected && !s.isLongPoll(o):
		isHealthy := m.suspended == 0 && s.slowness.Load() == 0 && !s.IsObserved()
		l.addLatency(o.Latency+o.Queued, now, isHealthy)
		l.plateau.add(o, now, isSparing)
		s.latency.ahead.add(logOfRequests(o.Ahead), recentSpan)
		l.forecast = l.forecastLatency(s, o)
	}
	if m.suspended == 0 {
		l.forecast = 0
	}
	l.judgeLatency(m.suspended > 0)
	hasQueue := l.looksQueued || l.forecast > 1
	l.giveBack.advance(now, max(l.threshold(), l.plateau.threshold()), hasQueue, isSparing)
	// If clients have timed out, the threshold was too high for them, so lower it by up to a half. hasQueue ignores the
	// lower threshold, because the share would otherwise never shrink in a pool that has merely become slower.
	isCautious := l.forecast > 1-l.giveBack.share/2

	// High latency indicates overload only if the request may have queued. A request that was alone at its backend did
	// not queue there, however long it took.
	mayHaveQueued := o.Ahead > 0 || s.Waiting() > 0 || o.Queued > 0
	restIsFailing := m.suspended > 0 && l.failing > overloadFailing
	isOverloaded := m.policy.compares() && (mayHaveQueued && (hasQueue || isCautious) || restIsFailing)
	if isOverloaded != m.isOverloaded.Load() {
		m.isOverloaded.Store(isOverloaded)
	}
	if isOverloaded && hasQueue && o.Result == Abandoned && l.plateau.mayStemFromSparing(durationOf(l.recent.value), now) {
		l.giveBack.addTimeout(now)
	}
	if m.suspended == 0 || !isOverloaded && l.giveBack.share == 0 {
		return false
	}
	l.noEjectionBefore, changed = now+maxBackoff, len(m.ejected) > 0
	for s := range m.ejected {
		m.setStanding(s, halfOpen)
	}
	return changed
}

// observeImpatience handles a client that gave up too early for the backend to be blamed. Such clients still matter
// while a backend is suspended. If the queues at the other backends grow so long that every client gives up, there are
// no responses left to measure. So observeImpatience records twice the client's wait as an estimate of the latency. It
// reports whether this sample ended any ejections.
func (m *Monitor) observeImpatience(s *Stats, now time.Duration, o *Outcome) (changed bool) {
	if o.IsOvertaken || o.Latency < overloadDelay/2 || m.episodes.Load() == 0 {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	estimate := *o
	estimate.Latency *= 2
	if m.suspended == 0 || s.IsSuspended() || s.weight == 0 || !m.load.isHigh(logOf(estimate.Latency)) {
		return false
	}
	return m.observeLoad(s, now, &estimate, false)
}

// addLatency adds a sample to the recent latency. If isHealthy is set, the sample also counts in the baseline.
func (l *poolLoad) addLatency(latency, now time.Duration, isHealthy bool) {
	x := logOf(latency)
	// Samples count less in the baseline once the recent latency has doubled. Test for that before adding x to
	// l.recent. Otherwise slow samples would tend to count less than fast ones, and the baseline would be too low.
	hasDoubled := l.recent.value >= l.baseline.value+math.Ln2
	switch {
	case l.baseline.samples < minBaseline, isHealthy && !hasDoubled:
		l.baseline.add(x, baselineSpan)
	case isHealthy:
		weight := min(1.0/baselineSpan, float64(now-l.sampledAt)/float64(baselineLag))
		l.baseline.value += (x - l.baseline.value) * weight
	}
	l.recent.add(x, recentSpan)
	l.sampledAt = now
}

// isHigh reports whether a latency, given as a logarithm, is far above the baseline.
func (l *poolLoad) isHigh(latency float64) bool { return durationOf(latency) > l.threshold() }

func (l *poolLoad) threshold() time.Duration {
	baseline := durationOf(l.baseline.value)
	return max(overloadFactor*baseline, baseline+overloadDelay)
}

// judgeLatency updates looksQueued.
func (l *poolLoad) judgeLatency(hasSuspended bool) {
	threshold := l.threshold()
	if hasSuspended {
		if l.looksQueued {
			threshold = time.Duration(overloadEnd * float64(threshold))
		}
		threshold = max(threshold, l.plateau.threshold())
	}
	l.looksQueued = durationOf(l.recent.value) > threshold
}

// forecastLatency estimates how long a request would take if it went to s now, as a multiple of the overload threshold.
//
// A response shows only the queue that its request found, and a queue can double in that time. So the forecast scales
// the recent latency by the growth of the number of requests in progress. For example, if recent requests found 12
// others at the backend and took 1 s, but now 24 are there, the forecast is (28/16)^1.5 * 1 s = 2.3 s.
//
// A burst also raises that number, even at a backend with many free workers. So the result is 0 unless there is another
// sign of a queue: the latency has doubled, or clients have timed out.
func (l *poolLoad) forecastLatency(s *Stats, o *Outcome) float64 {
	normal := max(durationOf(l.baseline.value), l.plateau.level)
	if l.giveBack.share == 0 && durationOf(l.recent.value) < 2*normal {
		return 0
	}
	growth := max(0, logOfRequests(o.Behind)-s.latency.ahead.value)
	forecast := durationOf(l.recent.value + growthExponent*growth)
	threshold := max(l.threshold(), overloadFactor*l.plateau.level)
	return float64(forecast) / float64(threshold)
}

func logOfRequests(n int) float64 { return math.Log(float64(n + growthPadding)) }
