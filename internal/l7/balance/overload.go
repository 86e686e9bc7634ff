package balance

import (
	"math"
	"time"
)

// To spare a slow or failing backend means to send its requests to the other backends. That helps only while they have
// enough capacity. Otherwise their queues grow until all requests time out, which is worse than one backend's failures.
// So the monitor declares the pool overloaded while its latency is far above normal (the baseline), or while the other
// backends fail most of their requests too. In an overloaded pool, every backend gets its normal share again.
//
// A slow database behind all backends also raises the latency, and at first looks like a queue. Normally the baseline
// adapts to the higher latency within minutes. But the baseline is frozen while a backend is suspended, so that a queue
// caused by the suspension does not come to count as normal. The monitor then tells the two cases apart by what happens
// once every backend gets its share again: a queue shrinks or keeps growing, whereas a database's delay stays constant.
// See plateau.go.

const (
	// A pool is overloaded when its latency has grown both by overloadFactor and by overloadDelay. For example, with a
	// baseline of 100 ms, the pool is overloaded above 350 ms.
	overloadFactor = 3
	overloadDelay  = 250 * time.Millisecond
	// While a backend is suspended, the latency indicates overload only if it also exceeds plateauMargin times the
	// pool's steady latency (plateau.level). So if a database has slowed the pool down to 500 ms, avoiding the
	// suspended backend may raise that to 800 ms.
	plateauMargin = 1.6
	// During a suspension, an overload lasts until the latency has fallen to this fraction of the threshold. Otherwise a
	// latency close to the threshold would switch the overload on and off, and no plateau would ever be measured.
	overloadEnd = 0.5
	// overloadFailing is the failure rate above which the other backends are no better than a suspended one. With a lower
	// value, a popular URL that fails everywhere would bring a dead backend back.
	overloadFailing = 0.75
	// overloadHold is how long the pool stays marked as overloaded after clients have timed out during a suspension.
	// Each new attempt to avoid the suspended backend would cause more timeouts, so such attempts must be rare.
	overloadHold = 30 * time.Second
	// A pool has collapsed if most clients give up while queued. If avoiding a suspended backend may have caused this,
	// the pool stays marked as overloaded for collapseHold times the duration of the collapse, up to maxHold. For
	// example, after a collapse of 5 s, the monitor waits 50 s before it avoids the backend again.
	collapseHold = 10
	maxHold      = 5 * time.Minute
	// Once the other backends have handled a suspended backend's requests for roomProvenAfter, they evidently have
	// enough capacity. For the next roomProvenFor, collapseHold does not apply, because a collapse must have another
	// cause, such as a stalled database.
	roomProvenAfter = 15 * time.Second
	roomProvenFor   = 2 * time.Minute

	recentSpan   = 8    // samples in the recent latency
	failingSpan  = 32   // samples in the recent failure rate
	baselineSpan = 1024 // samples in the baseline
	minBaseline  = 32   // the first samples always count in the baseline, even those from sick backends
	// baselineLag is the time constant with which the baseline follows a latency that has more than doubled. A busy pool
	// collects baselineSpan samples in 4 s, so without this lag a growing queue would soon count as normal.
	baselineLag = 2 * time.Minute
)

// poolLoad describes the recent attempts at the backends that are not suspended.
type poolLoad struct {
	recent, baseline average       // log of latency plus queue time: now, and while the pool was healthy
	sampledAt        time.Duration // when the last latency was added
	failing          float64       // the fraction of recent attempts that failed
	usualFailing     float64       // the same fraction over a longer time
	givingUp         float64       // the fraction of recent clients that gave up waiting
	collapsedAt      time.Duration // when the current collapse began; 0 if there is none
	heldUntil        time.Duration // see overloadHold and collapseHold
	sparingSince     time.Duration // since when a suspended backend has been avoided without a break
	hasRoomUntil     time.Duration // see roomProvenAfter
	noEjectionBefore time.Duration
	plateau          plateau
	looksQueued      bool // the latency indicates a queue; see judgeLatency
}

// IsOverloaded reports whether the pool has no room for the requests of a slow or suspended backend.
func (m *Monitor) IsOverloaded() bool { return m.isOverloaded.Load() }

// observeLoad takes a sample from a backend that is not suspended, and reports whether the sample ended any ejections.
func (m *Monitor) observeLoad(s *Stats, now time.Duration, o *Outcome, failed bool) (changed bool) {
	l := &m.load
	isSparing := m.suspended > 0 && !l.looksQueued && !m.IsOverloaded()
	l.usualFailing += (l.failing - l.usualFailing) / (4 * failingSpan)
	l.failing *= 1 - 1.0/failingSpan
	switch {
	case failed:
		l.failing += 1.0 / failingSpan
	case s.penalty.Load() != 0 && 2*s.weight <= m.weight:
		// Skip the sample. A queue at a slow backend does not show whether the others have spare capacity. (If the slow
		// backend has most of the pool's weight, its samples do count.)
	case o.Latency >= 0 && o.Result != Rejected && !s.isLongPoll(o):
		isHealthy := m.suspended == 0 && s.slowness.Load() == 0 && !s.IsObserved()
		l.addLatency(o.Latency+o.Queued, now, isHealthy)
		l.plateau.add(o, now, isSparing)
	}
	l.judgeLatency(m.suspended > 0)
	l.holdAfterCollapse(o, now, isSparing)

	// High latency indicates overload only if the request may have queued. A request that was alone at its backend did
	// not queue there, however long it took.
	mayHaveQueued := o.Ahead > 0 || s.Waiting() > 0 || o.Queued > 0
	restIsFailing := m.suspended > 0 && (l.failing > overloadFailing || now < l.heldUntil)
	isOverloaded := m.policy.compares() && (mayHaveQueued && l.looksQueued || restIsFailing)
	if isOverloaded != m.isOverloaded.Load() {
		m.isOverloaded.Store(isOverloaded)
	}
	if !isOverloaded || m.suspended == 0 {
		return false
	}
	l.noEjectionBefore, changed = now+maxBackoff, len(m.ejected) > 0
	for s := range m.ejected {
		m.setStanding(s, halfOpen)
	}
	return changed
}

// observeImpatience handles a client that gave up so early that the backend is not to blame. It reports whether any
// ejections ended as a result. During a suspension, such clients can be the only sign of a queue: once the wait exceeds
// their timeout, no responses arrive at all. The real latency is unknown, so it is estimated as twice the client's
// wait.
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
	changed = m.observeLoad(s, now, &estimate, false)
	if m.load.looksQueued && m.load.isHigh(m.load.recent.value) {
		m.load.heldUntil = max(m.load.heldUntil, now+overloadHold)
	}
	return changed
}

// addLatency adds a sample to the recent latency. If isHealthy is set, the sample also counts in the baseline.
func (l *poolLoad) addLatency(latency, now time.Duration, isHealthy bool) {
	x := logOf(latency)
	// Compute hasDoubled before adding x to l.recent. Otherwise a slow sample would reduce its own weight in the
	// baseline, and the baseline would be too low.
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
		threshold = max(threshold, time.Duration(plateauMargin*float64(l.plateau.level)))
	}
	l.looksQueued = durationOf(l.recent.value) > threshold
}

// holdAfterCollapse keeps the pool marked as overloaded for longer if most clients are giving up; see collapseHold.
func (l *poolLoad) holdAfterCollapse(o *Outcome, now time.Duration, isSparing bool) {
	if !isSparing {
		l.sparingSince = now
	} else if now-l.sparingSince > roomProvenAfter {
		l.hasRoomUntil = now + roomProvenFor
	}
	l.givingUp *= 1 - 1.0/failingSpan
	if o.Result == Abandoned {
		l.givingUp += 1.0 / failingSpan
	}
	switch {
	case l.givingUp < 0.5:
		l.collapsedAt = 0
	case l.collapsedAt > 0:
		l.heldUntil = max(l.heldUntil, now+min(collapseHold*(now-l.collapsedAt), maxHold))
	case l.looksQueued && now >= l.hasRoomUntil && l.plateau.mayStemFromSparing(durationOf(l.recent.value), now):
		l.collapsedAt = now
	}
}
