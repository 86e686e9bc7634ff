package balance

import (
	"cmp"
	"maps"
	"math"
	"net/netip"
	"time"
)

// The first failure of a backend begins an episode, in which its attempts and those of the others are counted. A URL or
// a client that fails everywhere raises both rates. Only a difference that chance cannot explain changes the standing.
const (
	healthy   int32 = iota
	observed        // in an episode
	suspended       // ewma gives it only trials
	halfOpen        // after an ejection: every balancer gives it only trials
	ejected
)

const (
	// Evidence is a log-likelihood ratio: chance produces x in fewer than one of e^x episodes. A wrong suspension ends
	// after firstTrial, so it needs less.
	evidenceToSuspend = 4
	evidenceToEject   = 16
	// A short episode has few attempts of the others, so its failures must also be unusual for the pool.
	unusual = 1e-4
	// An outlier has less than this part of the success rate of the others.
	outlierSuccess = 0.9
	// minCompared attempts of the others are needed to end an episode.
	minCompared = 4
	// confirmAfter lets the failures of the others arrive, if many requests fail at once.
	confirmAfter = 250 * time.Millisecond
	firstTrial   = 200 * time.Millisecond
	trialsToPass = 3 // in a row
	// Below this rate of successes the others would seldom pass either, and one success is enough.
	poolPassesTrials = 0.8
)

// Policy is the outlier policy of a pool.
type Policy struct {
	Failures  int           // before an ejection, at least
	Eject     time.Duration // from an ejection to the trials
	SlowStart time.Duration // prolongs the time in which a new backend warms up
	// MaxEjected is the share of the backends that may be ejected at once, from 0 to 1. At 1 none may be left for a
	// comparison, so Failures in a row eject a backend.
	MaxEjected float64
}

func (p Policy) compares() bool { return p.MaxEjected < 1 }

// Ejection describes an ejected backend.
type Ejection struct {
	Since, Until time.Duration
	Times        int // without a recovery, including this one
}

type tally struct{ successes, failures int64 }

func (t tally) attempts() float64    { return float64(t.successes + t.failures) }
func (t tally) successRate() float64 { return float64(t.successes) / t.attempts() }

// likelihood returns the log-likelihood of the counts at their own rate.
func (t tally) likelihood() float64 {
	if t.successes == 0 || t.failures == 0 {
		return 0
	}
	return float64(t.successes)*math.Log(t.successRate()) + float64(t.failures)*math.Log(1-t.successRate())
}

type episode struct {
	own         tally
	notOthers   tally      // the part of the pool's counts that is older, or the backend's own
	onlyClient  netip.Addr // the client that has had all the failures; invalid if there are several
	passed      int        // successes in a row
	suspendedAt time.Duration
	ejections   int
}

// compare returns the evidence that s fails more often than the others (half of the G statistic: Sokal and Rohlf,
// "Biometry", chapter 17). isAlike: it succeeds about as often.
func (m *Monitor) compare(s *Stats) (evidence float64, isAlike bool) {
	own, others := s.episode.own, m.others(s.episode)
	switch {
	case own.successRate() >= outlierSuccess:
		return 0, true
	case others.attempts() == 0:
		return 0, false
	case own.successRate() >= outlierSuccess*others.successRate():
		return 0, others.attempts() >= minCompared
	}
	both := tally{own.successes + others.successes, own.failures + others.failures}
	return own.likelihood() + others.likelihood() - both.likelihood(), false
}

func (m *Monitor) others(e *episode) tally {
	return tally{m.successes.Load() - e.notOthers.successes, m.failures - e.notOthers.failures}
}

func (m *Monitor) succeeded(s *Stats, now time.Duration, o *Outcome) {
	e, standing := s.episode, s.standing.Load()
	if standing < suspended && m.episodes.Load() > 0 {
		m.successes.Add(1)
	}
	if standing == healthy || standing == ejected || standing == suspended && now-o.Latency < e.suspendedAt { // it began before
		return
	}
	e.own.successes++
	e.passed++
	switch {
	case e.onlyClient.IsValid() && o.Client != e.onlyClient && m.policy.compares(): // that client's requests were the cause
		s.needsTwoClientsUntil = now + maxBackoff
		m.setStanding(s, healthy)
	case standing == observed:
		e.notOthers.successes++
		if _, isAlike := m.compare(s); isAlike || !m.policy.compares() {
			m.setStanding(s, healthy)
		}
	case m.policy.compares() && m.others(e).successRate() < poolPassesTrials:
		m.setStanding(s, healthy)
	case e.passed < trialsToPass:
		s.backoff = 0
		s.nextTrial.Store(int64(now))
	case standing == halfOpen:
		m.setStanding(s, healthy)
	default: // a backend that fails only some requests passes trials too, so its episode continues
		m.setStanding(s, observed)
	}
}

// failed counts a failure, and reports whether it ejects s.
func (m *Monitor) failed(s *Stats, now time.Duration, o *Outcome) bool {
	if o.Trial {
		if s.episode != nil && m.others(s.episode).successRate() < poolPassesTrials { // the request may be the cause
			s.backoff = 0
		}
		s.backOff(now, firstTrial)
	}
	// The caller avoids an unreachable backend anyway, and notices its return sooner than a trial would.
	if s.standing.Load() == ejected || m.policy.compares() && (o.Result == Unreachable || len(m.members) < 2) {
		return false
	}
	if s.episode == nil {
		m.setStanding(s, observed)
		s.episode.onlyClient = o.Client
	} else if s.episode.onlyClient != o.Client {
		s.episode.onlyClient = netip.Addr{}
	}
	e, standing := s.episode, s.standing.Load()
	e.passed = 0
	if !m.policy.compares() {
		e.own.failures++
		return (standing == halfOpen || e.own.failures >= int64(m.policy.Failures)) && m.eject(s, now)
	}
	e.own.failures++
	if standing == observed {
		m.failures++
		e.notOthers.failures++
	}
	if e.own.failures > 1 {
		m.reorder.Store(true)
	}
	switch evidence, isAlike := m.compare(s); {
	case isAlike:
		m.setStanding(s, healthy)
	case evidence < evidenceToSuspend, e.onlyClient.IsValid() && now < s.needsTwoClientsUntil:
	case m.hasFarFasterPeer(s) && now-s.latency.lastSuccess < maxBackoff:
	case standing == halfOpen,
		evidence >= evidenceToEject && e.own.failures >= int64(m.policy.Failures) && e.suspendedAt > 0 && now-e.suspendedAt >= confirmAfter:
		if m.mayEject(now) {
			return m.eject(s, now)
		}
		fallthrough
	default:
		if isUnusual := e.own.failures > 1 && math.Pow(min(m.overload.usualFailing, 0.5), float64(e.own.failures)) < unusual; standing == observed && isUnusual && m.suspended < len(m.members)-1 {
			m.setStanding(s, suspended)
			e.suspendedAt, s.backoff = cmp.Or(e.suspendedAt, now), 0
			s.backOff(now, firstTrial)
		}
	}
	return false
}

// Reorders reports, once, that the caller should pick out of turn, half of the time. If a good and a bad request alternate
// in a pool of two, one backend would otherwise get all bad ones.
func (m *Monitor) Reorders() bool { return m.reorder.Load() && m.reorder.Swap(false) }

func (m *Monitor) mayEject(now time.Duration) bool {
	most := max(1, int(m.policy.MaxEjected*float64(len(m.members))+1e-9))
	return m.policy.MaxEjected > 0 && len(m.ejected) < most && now >= m.overload.noEjectionBefore
}

func (m *Monitor) eject(s *Stats, now time.Duration) bool {
	m.setStanding(s, ejected)
	*s.episode = episode{notOthers: tally{m.successes.Load(), m.failures}, ejections: s.episode.ejections + 1}
	if m.ejected == nil {
		m.ejected = map[*Stats]Ejection{}
	}
	m.ejected[s] = Ejection{now, now + m.policy.Eject, s.episode.ejections}
	return true
}

// setStanding keeps the counts and lists of the pool in step with a change of s.
func (m *Monitor) setStanding(s *Stats, to int32) {
	from := s.standing.Swap(to)
	delete(m.ejected, s)
	if from >= suspended {
		m.suspended--
	}
	if to >= suspended {
		m.suspended++
	}
	switch {
	case from == healthy && to != healthy:
		m.episodes.Add(1)
		s.episode = &episode{notOthers: tally{m.successes.Load(), m.failures}}
	case from != healthy && to == healthy:
		m.episodes.Add(-1)
		s.episode = nil
	}
	if to < suspended && from >= suspended || to == halfOpen {
		s.backoff = 0
		s.nextTrial.Store(0)
	}
}

// Ejected ends the ejections whose time is over, and returns the others.
func (m *Monitor) Ejected(now time.Duration) map[*Stats]Ejection {
	m.mu.Lock()
	defer m.mu.Unlock()
	for s, e := range m.ejected {
		if now >= e.Until {
			m.setStanding(s, halfOpen)
		}
	}
	return maps.Clone(m.ejected)
}

// IsObserved reports whether the backend has failed lately, and is being compared with its pool.
func (s *Stats) IsObserved() bool { return s.standing.Load() != healthy }

// IsSuspended reports whether the backend fails more often than its pool, and has not passed its trials.
func (s *Stats) IsSuspended() bool { return s.standing.Load() >= suspended }

// WasEjected reports whether the backend was ejected, and has not passed its trials.
func (s *Stats) WasEjected() bool { return s.standing.Load() >= halfOpen }

// overload finds that the rest of a pool cannot take the requests of its suspended backends. Its queues would then grow
// until all requests fail, which is worse than the failures of one backend.
type overload struct {
	recent, before   average // logarithms of the latency with the time in queues: now, and before any suspension
	failing          float64 // share of the recent attempts
	usualFailing     float64 // and over a longer time
	noEjectionBefore time.Duration
}

const (
	// Overflow begins when the latency has grown by both of these, and is complete at twice that latency.
	overloadFactor = 3
	overloadDelay  = 250 * time.Millisecond
	recentSpan     = 32
)

// observeLoad takes a sample of a backend that is not suspended, and reports whether it has ended ejections.
func (m *Monitor) observeLoad(s *Stats, now time.Duration, o *Outcome, failed bool) (changed bool) {
	l := &m.overload
	l.usualFailing += (l.failing - l.usualFailing) / (4 * recentSpan)
	l.failing *= 1 - 1.0/recentSpan
	if failed {
		l.failing += 1.0 / recentSpan
	} else if o.Latency >= 0 && o.Result != Rejected && !s.isLongPoll(o) {
		x := logOf(o.Latency + o.Queued)
		l.recent.add(x, recentSpan/4)
		if m.suspended == 0 && s.slowness.Load() == 0 && !s.IsObserved() || l.before.samples < recentSpan {
			l.before.add(x, 32*recentSpan)
		}
	}
	share := 0.0
	if m.suspended > 0 && m.policy.compares() {
		isCrowded := s.Waiting() > 0
		if before := durationOf(l.before.value); isCrowded || o.Queued > 0 {
			share = float64(durationOf(l.recent.value))/float64(max(overloadFactor*before, before+overloadDelay)) - 1
		}
		share = min(max(share, 4*(l.failing-0.5), 0), 1)
	}
	if n := int32(1000 * share); n != m.overflow.Load() {
		m.overflow.Store(n)
	}
	if share == 0 {
		return false
	}
	l.noEjectionBefore, changed = now+maxBackoff, len(m.ejected) > 0
	for s := range m.ejected {
		m.setStanding(s, halfOpen)
	}
	return changed
}

// Overflows reports whether a suspended backend gets its turn, because the others are overloaded. random is that of the pick.
func (m *Monitor) Overflows(random uint64) bool { return int32(random%1000) < m.overflow.Load() }
