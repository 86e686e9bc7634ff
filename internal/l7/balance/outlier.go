package balance

import (
	"cmp"
	"maps"
	"math"
	"net/netip"
	"time"
)

// These are the standings of a backend, from best to worst. A backend's first failure begins an episode: a period in
// which the monitor compares the backend's failure rate with the rate of the other backends. The standing gets worse
// only if the difference is too large for chance. So a URL or a client that fails everywhere harms no backend's
// standing.
const (
	healthy   int32 = iota
	observed        // has failed recently, and is being compared with the other backends
	suspended       // the ewma balancer sends it only trial requests
	halfOpen        // its ejection has ended, but all balancers still send it only trial requests
	ejected
)

const (
	// These thresholds say how sure the monitor must be that a backend fails more often than the others. The evidence
	// is a log-likelihood ratio: a healthy backend reaches the value x by chance with a probability below e^-x. A
	// suspension needs less evidence than an ejection, because trial requests soon correct a wrong suspension.
	evidenceToSuspend = 4
	evidenceToEject   = 16
	// Early in an episode, the other backends have had too few attempts for a good comparison. So a backend is
	// suspended only if its failures are also unlikely at the pool's usual failure rate. Their probability must be
	// below this value.
	unusual = 1e-4
	// A backend counts as an outlier only if its success rate is below outlierSuccess times that of the other backends.
	outlierSuccess = 0.9
	// minCompared is how many attempts at the other backends are needed to end an episode.
	minCompared = 4
	// confirmAfter is the minimum time from suspension to ejection. If many requests fail at once, this delay gives the
	// other backends' failures time to be counted too.
	confirmAfter = 250 * time.Millisecond
	firstTrial   = 200 * time.Millisecond
	trialsToPass = 3 // consecutive successful trials
	// randomRounds is the number of picks per backend that are random after a repeated failure. See PicksAtRandom.
	randomRounds = 2
	// If the other backends' success rate is below poolPassesTrials, one successful trial is enough. At such a rate,
	// even a backend as good as the others would seldom pass trialsToPass trials in a row.
	poolPassesTrials = 0.8
	// If more than this fraction of a pool's recent attempts has failed, the whole pool is in trouble, and a request that
	// was abandoned in a queue says nothing about its backend.
	swampedFailing = 0.5
)

// Policy is the outlier policy of a pool.
type Policy struct {
	Failures  int           // the minimum number of failures before an ejection
	Eject     time.Duration // how long an ejection lasts before trials begin
	SlowStart time.Duration // extends the time that a new backend gets to warm up
	// MaxEjected is the share of the backends that may be ejected at once, from 0 to 1. If the share is 1, there may be
	// no backend left to compare with. A backend is then simply ejected once it has failed Failures times in a row.
	MaxEjected float64
}

func (p Policy) compares() bool { return p.MaxEjected < 1 }

// Ejection describes an ejected backend.
type Ejection struct {
	Since, Until time.Duration
	Times        int // ejections since the last recovery, including this one
}

type tally struct{ successes, failures int64 }

func (t tally) attempts() float64    { return float64(t.successes + t.failures) }
func (t tally) successRate() float64 { return float64(t.successes) / t.attempts() }

// likelihood returns the log-likelihood of t's successes and failures, assuming that each attempt succeeds with
// probability t.successRate().
func (t tally) likelihood() float64 {
	if t.successes == 0 || t.failures == 0 {
		return 0
	}
	return float64(t.successes)*math.Log(t.successRate()) + float64(t.failures)*math.Log(1-t.successRate())
}

type episode struct {
	own tally
	// The monitor counts attempts only for the pool as a whole. This field is the part of those counts to leave out of
	// the comparison: attempts before the episode, and attempts at this backend. What remains are the other backends'
	// attempts during the episode.
	excluded    tally
	onlyClient  netip.Addr // the client that had all the failures; invalid if there were several
	passed      int        // successes in a row
	suspendedAt time.Duration
	ejections   int
}

// compare returns the evidence that s fails more often than the other backends (half of the G statistic: Sokal and
// Rohlf, "Biometry", chapter 17). isAlike is set if s succeeds about as often as the other backends.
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
	return tally{m.successes.Load() - e.excluded.successes, m.failures - e.excluded.failures}
}

func (m *Monitor) succeeded(s *Stats, now time.Duration, o *Outcome) {
	e, standing := s.episode, s.standing.Load()
	if standing < suspended && m.episodes.Load() > 0 {
		m.successes.Add(1)
	}
	// Ignore a request that began before the suspension.
	if standing == healthy || standing == ejected || standing == suspended && now-o.Latency < e.suspendedAt {
		return
	}
	e.own.successes++
	e.passed++
	if m.blameOnlyClient(s, now, o) {
		return
	}
	switch {
	case standing == observed:
		e.excluded.successes++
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
	default:
		// Lift the suspension, but keep watching. A backend that fails only some requests can pass its trials too.
		m.setStanding(s, observed)
	}
}

// blameOnlyClient ends the episode of s if all its failures came from one client, and o is a success of another client. The
// first client's requests are then to blame rather than the backend. It reports whether it has ended the episode.
func (m *Monitor) blameOnlyClient(s *Stats, now time.Duration, o *Outcome) bool {
	e := s.episode
	if e == nil || !e.onlyClient.IsValid() || o.Client == e.onlyClient || !m.policy.compares() {
		return false
	}
	s.needsTwoClientsUntil = now + maxBackoff
	m.setStanding(s, healthy)
	return true
}

// failed counts a failure, and reports whether that failure ejects s.
func (m *Monitor) failed(s *Stats, now time.Duration, o *Outcome) bool {
	if o.Trial {
		// If the other backends often fail too, the request may be at fault, so do not lengthen the time between
		// trials.
		if s.episode != nil && m.others(s.episode).successRate() < poolPassesTrials {
			s.backoff = 0
		}
		s.backOff(now, firstTrial)
	}
	// Ignore the failure if the backend is already ejected. If the policy compares backends, ignore it in two more
	// cases:
	//   - There is no other backend to compare with.
	//   - The backend is unreachable. The caller avoids it anyway, and notices its recovery sooner than a trial would.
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
		e.excluded.failures++
	}
	evidence, isAlike := m.compare(s)
	if isAlike {
		m.setStanding(s, healthy)
		return false
	}
	if e.own.failures > 1 {
		m.randomPicks.Store(int32(randomRounds * len(m.members)))
	}
	if evidence < evidenceToSuspend || m.hasExcuse(s, now, o) {
		return false
	}
	isConfirmed := evidence >= evidenceToEject && e.own.failures >= int64(m.policy.Failures) &&
		e.suspendedAt > 0 && now-e.suspendedAt >= confirmAfter
	if (standing == halfOpen || isConfirmed) && m.mayEject(now) {
		return m.eject(s, now)
	}
	isUnusual := e.own.failures > 1 && math.Pow(min(m.load.usualFailing, 0.5), float64(e.own.failures)) < unusual
	if leavesAnother := m.suspended < len(m.members)-1; standing == observed && isUnusual && leavesAnother {
		m.setStanding(s, suspended)
		e.suspendedAt, s.backoff = cmp.Or(e.suspendedAt, now), 0
		s.backOff(now, firstTrial)
	}
	return false
}

// hasExcuse reports whether the failures of s may have another cause, although it fails more than the other backends.
func (m *Monitor) hasExcuse(s *Stats, now time.Duration, o *Outcome) bool {
	if needsSecondClient := s.episode.onlyClient.IsValid() && now < s.needsTwoClientsUntil; needsSecondClient {
		return true
	}
	// A backend that is far faster than s may be doing no real work, so its successes prove little.
	hasFarFasterPeer := m.hasFarFasterPeer(s)
	if succeededRecently := now-s.latency.lastSuccess < maxBackoff; hasFarFasterPeer && succeededRecently {
		return true
	}
	// After a collapse, the first backend to catch up is also no proof that the others hang.
	isSwamped := m.IsOverloaded() || m.load.failing > swampedFailing
	gaveUpInQueue := o.Result == Abandoned && s.hadQueue
	return gaveUpInQueue && (hasFarFasterPeer || isSwamped)
}

// PicksAtRandom reports whether the caller should set PickOptions.OutOfTurn for its next pick. The evidence against a
// backend is valid only if the backend gets a fair sample of the requests, which turns do not guarantee: if good and bad
// requests alternated in a pool of two, one backend would get all the bad requests and look broken.
func (m *Monitor) PicksAtRandom() bool { return m.randomPicks.Load() > 0 && m.randomPicks.Add(-1) >= 0 }

func (m *Monitor) mayEject(now time.Duration) bool {
	most := max(1, int(m.policy.MaxEjected*float64(len(m.members))+1e-9))
	return m.policy.MaxEjected > 0 && len(m.ejected) < most && now >= m.load.noEjectionBefore
}

func (m *Monitor) eject(s *Stats, now time.Duration) bool {
	m.setStanding(s, ejected)
	*s.episode = episode{excluded: tally{m.successes.Load(), m.failures}, ejections: s.episode.ejections + 1}
	if m.ejected == nil {
		m.ejected = map[*Stats]Ejection{}
	}
	m.ejected[s] = Ejection{now, now + m.policy.Eject, s.episode.ejections}
	return true
}

// setStanding changes the standing of s, and updates the pool's counts and lists to match.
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
		s.episode = &episode{excluded: tally{m.successes.Load(), m.failures}}
	case from != healthy && to == healthy:
		m.episodes.Add(-1)
		s.episode = nil
	}
	if to < suspended && from >= suspended || to == halfOpen {
		s.backoff = 0
		s.nextTrial.Store(0)
	}
}

// Ejected ends the ejections whose time is over, and returns the remaining ejections.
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
