package balance

import (
	"sync"
	"sync/atomic"
	"time"
)

// Monitor compares the backends of one pool by the outcomes of their attempts. No latency or rate of errors is bad in
// itself, so it judges a backend only against the others: latency.go finds slow ones, and outlier.go failing ones.
//
// A backend that is avoided produces no outcomes. So it gets single trial requests, at growing intervals.
//
// All times are those of one monotonic clock. The zero value has no backends. All methods may be called concurrently.
// While no attempt fails, the pool takes the lock once in sampleEvery, and the other attempts only read.
type Monitor struct {
	nextSample atomic.Int64
	_          [64]byte

	typical     atomic.Int64 // latency of the pool; 0: unknown
	late        atomic.Int64 // few responses take longer; 0: unknown
	episodes    atomic.Int32 // backends whose failures are being compared
	overflow    atomic.Int32 // thousandths of their turns that suspended backends get
	countsBound atomic.Bool  // the policy makes no comparison, so every request counts
	reorder     atomic.Bool  // see Reorders
	_           [64]byte

	successes atomic.Int64 // of the backends that are not suspended, during episodes

	mu        sync.Mutex // guards the fields below, and the plain ones of the members
	policy    Policy
	members   []*Stats
	failures  int64 // like successes
	suspended int   // members, including the ejected ones
	ejected   map[*Stats]Ejection
	latency   poolLatency
	overload  overload
	random    uint64
}

// Stats is the recent behaviour of one backend. The zero value is a healthy one.
type Stats struct {
	// Streams is the part of Candidate.Active that waits for no response: uploads, downloads, tunnels and long polls.
	// Their duration depends on the client.
	Streams atomic.Int64

	silentSince atomic.Int64 // the last response, or the first request after a time without any
	errsUntil   atomic.Int64 // see Erred; 0: the last response was no error
	nextTrial   atomic.Int64
	errors      atomic.Int32 // in a row, up to maxErrors
	slowness    atomic.Int32 // latency in percent of that of the pool; 0: about the same
	standing    atomic.Int32

	isMember bool
	backoff  time.Duration // between trials
	latency  average
	episode  *episode // nil while it is healthy
}

// Result classifies the end of an attempt.
type Result uint8

// The results.
const (
	Succeeded   Result = iota
	Rejected           // the backend blames the request, as with a 4xx
	Failed             // an error status of the server, a reset or a timeout
	Unreachable        // no connection
	Abandoned          // the client did not wait for the response
)

// Outcome is the end of an attempt.
type Outcome struct {
	Result  Result
	Latency time.Duration // from the end of the request to the beginning of the response, or to the failure; negative: unknown
	Queued  time.Duration // in the proxy, before the attempt
	Active  *atomic.Int64 // Candidate.Active, with this attempt; may be nil
	Trial   bool          // see Monitor.BeginTrial
	// IsBound is set if a session, a hash key or a filter has chosen the backend. The other backends never get such a
	// request and might fail it as well, so it is no evidence against this one.
	IsBound bool
}

const (
	sampleEvery = 4 * time.Millisecond
	// ClockStep is the resolution of the times that each request would otherwise write.
	ClockStep = 10 * time.Millisecond
	// maxBackoff bounds the time for which a recovery goes unnoticed.
	maxBackoff = 10 * time.Second
)

// Configure sets the policy, and the backends that get requests or are ejected. It forgets the history of the others,
// since a backend usually leaves for a repair. It reports whether Ejected has changed.
func (m *Monitor) Configure(p Policy, members []*Stats) (changed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := len(m.ejected)
	for _, s := range m.members {
		s.isMember = false
	}
	for _, s := range members {
		s.isMember = true
	}
	for _, s := range m.members {
		if !s.isMember || p.MaxEjected == 0 && m.policy.MaxEjected > 0 {
			m.setStanding(s, healthy)
			s.latency = average{}
			s.slowness.Store(0)
			s.Recovered()
		}
	}
	m.policy, m.members = p, members
	m.countsBound.Store(!p.compares())
	return len(m.ejected) != before
}

// Observe records the outcome of an attempt at s, and reports whether Ejected has changed.
func (m *Monitor) Observe(s *Stats, now time.Duration, o *Outcome) (changed bool) {
	if o.IsBound && !m.countsBound.Load() {
		return false
	}
	result := o.Result
	if result == Abandoned && o.Latency < m.Late() {
		return false
	} else if m.IsHung(s, now, o) {
		result = Failed
	}
	if result != Succeeded {
		s.Erred(now)
	} else if o.Latency >= 0 { // an accepted connection is no useful work yet
		s.Recovered()
	}
	isSample := o.Trial || int64(now) >= m.nextSample.Load()
	if !isSample && result <= Rejected && s.standing.Load() == healthy {
		if m.episodes.Load() > 0 {
			m.successes.Add(1)
		}
		return false
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if !s.isMember {
		return false
	}
	if isSample {
		m.nextSample.Store(int64(now + sampleEvery))
		if (o.Result == Succeeded || o.Result == Abandoned) && o.Latency >= 0 { // an error is often fast
			m.observeLatency(s, now, o)
		}
		if !s.IsSuspended() && result != Unreachable {
			changed = m.observeLoad(s, now, o, result == Failed)
		}
	}
	switch result {
	case Succeeded, Rejected:
		m.succeeded(s, now, o)
	case Failed, Unreachable:
		changed = m.failed(s, now, o) || changed
	}
	return changed
}

// IsHung reports whether a client has given up after an unusually long wait, in which s has answered no other request.
func (m *Monitor) IsHung(s *Stats, now time.Duration, o *Outcome) bool {
	return o.Result == Abandoned && o.Latency >= m.Late() && s.Silence(now) >= o.Latency
}

// Erred notes a quick end without useful work. Such a backend has nothing in progress, and so would attract the
// requests of the others. So it gets no turn of a backend with fewer errors in a row. They count for maxBackoff.
func (s *Stats) Erred(now time.Duration) {
	if s.errors.Load() < maxErrors {
		s.errors.Add(1)
	}
	if until := now + maxBackoff; until-time.Duration(s.errsUntil.Load()) > ClockStep {
		s.errsUntil.Store(int64(until))
	}
}

// Recovered ends the effect of Erred.
func (s *Stats) Recovered() {
	if s.errsUntil.Load() != 0 {
		s.errsUntil.Store(0)
		s.errors.Store(0)
	}
}

const maxErrors = 8

// Errors returns the number of recent errors in a row, up to 8.
func (s *Stats) Errors(now time.Duration) int32 {
	if s.errsUntil.Load() <= int64(now) {
		return 0
	}
	return min(s.errors.Load(), maxErrors)
}

// ResetSilence notes the beginning of a response, or a request to a backend that owes none.
func (s *Stats) ResetSilence(now time.Duration) {
	if s.Silence(now) > ClockStep {
		s.silentSince.Store(int64(now))
	}
}

// Silence returns for how long a backend with waiting requests has not responded. It can be too long by 10 ms.
func (s *Stats) Silence(now time.Duration) time.Duration {
	return now - time.Duration(s.silentSince.Load())
}

// isTrialDue reports whether a backend that is slow, suspended or silent should get a request nevertheless.
func (m *Monitor) isTrialDue(s *Stats, active *atomic.Int64, now time.Duration) bool {
	isAvoided := s.slowness.Load() != 0 || s.IsSuspended() || s.Silence(now) > m.LongPoll() && active.Load() > s.Streams.Load()
	return isAvoided && int64(now) >= s.nextTrial.Load()
}

// BeginTrial reports whether the request that was just given to s is a trial. active is Candidate.Active,
// without that request.
func (m *Monitor) BeginTrial(s *Stats, active *atomic.Int64, now time.Duration) bool {
	due := s.nextTrial.Load()
	// The outcome usually sets an earlier time.
	return m.isTrialDue(s, active, now) && s.nextTrial.CompareAndSwap(due, int64(now+maxBackoff))
}

// backOff doubles the time between trials, which is at least first.
func (s *Stats) backOff(now, first time.Duration) {
	s.backoff = min(max(2*s.backoff, first), maxBackoff)
	s.nextTrial.Store(int64(now + s.backoff))
}
