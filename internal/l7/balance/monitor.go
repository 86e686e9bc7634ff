package balance

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// Monitor compares one pool's backends by the outcomes of their attempts. No latency or error rate is bad in itself, so
// the Monitor judges a backend only against the other backends. latency.go finds slow backends, and outlier.go finds
// failing backends.
//
// A backend that is avoided produces no outcomes, so it gets single trial requests at growing intervals.
//
// All times come from one monotonic clock. The zero value has no backends. All methods may be called concurrently. As
// long as no attempt fails, the lock is taken once per sampleEvery, and all other attempts only read.
type Monitor struct {
	nextSample atomic.Int64
	_          [64]byte

	typical      atomic.Int64 // the pool's typical latency; 0 if unknown
	late         atomic.Int64 // a latency that few responses exceed; 0 if unknown
	farSlower    atomic.Int64 // see hasFarFasterPeer; 0 if unknown
	pollsUntil   atomic.Int64 // the pool counts as having long polls until this time
	episodes     atomic.Int32 // number of backends being watched after a failure; see outlier.go
	isOverloaded atomic.Bool  // see overload.go
	// countsBound makes Observe count requests that were tied to one backend (see Outcome.IsBound). Normally Observe
	// ignores them, because they would distort the comparison between backends. The flag is set if the policy makes no
	// such comparison.
	countsBound atomic.Bool
	randomPicks atomic.Int32 // see PicksAtRandom
	_           [64]byte

	successes atomic.Int64 // successes of backends that are not suspended, counted only during episodes

	mu        sync.Mutex // guards the fields below, and the members' non-atomic fields
	policy    Policy
	members   []*Stats
	weight    int   // the sum of the members' weights
	failures  int64 // failures of backends that are not suspended, counted only during episodes
	suspended int   // number of suspended members, including ejected ones
	ejected   map[*Stats]Ejection
	latency   poolLatency
	load      poolLoad
	random    uint64
}

// Stats is the recent behaviour of one backend. The zero value describes a healthy backend.
type Stats struct {
	// Every request uses the first 56 bytes of this struct. load.go explains these counters.
	lastTicket  atomic.Int64
	lastServed  atomic.Int64 // the highest ticket that has a response
	lastRequest atomic.Int64 // when Begin was last called
	silentSince atomic.Int64 // the start of the current silence; see ResetSilence
	waiting     atomic.Int32
	debt        atomic.Int32 // see earnedPerTurn
	// penalty is the backend's latency in percent of the expected latency, or 0 if the backend is not slow. ewma avoids
	// a backend with a penalty. Unlike slowness, penalty tolerates a backend that is warming up, as long as that
	// backend is not much slower than its own usual latency.
	penalty  atomic.Int32
	standing atomic.Int32

	requestErrors, connectionErrors Errors

	nextTrial     atomic.Int64
	recentLatency atomic.Int64 // latency.recent as a duration
	usualLatency  atomic.Int64 // latency.usual as a duration; 0 if unknown
	slowness      atomic.Int32 // the backend's latency in percent of the expected latency; 0 if the backend is not slow

	hadQueue bool          // the last successful request took long enough to have waited in a queue
	weight   int           // 0 if the backend is not a member
	backoff  time.Duration // the current time between trials
	latency  backendLatency
	episode  *episode // nil while the backend is healthy
	// If one client's requests fail while the backend serves other clients, that client is probably to blame. For a
	// while afterwards, failures from a single client cannot suspend the backend. This field is the end of that period.
	needsTwoClientsUntil time.Duration
}

// Result classifies the end of an attempt.
type Result uint8

// The results.
const (
	Succeeded   Result = iota
	Rejected           // the backend blames the request, as with a 4xx
	Failed             // a server error status, a reset or a timeout
	Unreachable        // the connection could not be opened
	Abandoned          // the client did not wait for the response
)

// Outcome describes how an attempt ended.
type Outcome struct {
	Result Result
	// Latency runs from the end of the request to the beginning of the response, or to the failure. Latency is negative
	// if unknown.
	Latency     time.Duration
	Queued      time.Duration // time spent in the proxy's queues before the attempt
	Ahead       int           // other requests that were in progress at the backend when the attempt began; 0 if unknown
	Behind      int           // other requests that were in progress at the backend when the attempt ended
	IsOvertaken bool          // see Stats.IsOvertaken
	Client      netip.Addr    // the client's network; needed only for a failure, or while Stats.IsObserved
	Trial       bool          // see Stats.BeginTrial
	// IsBound is set if a session, a hash key or a filter chose the backend. The other backends never get such a
	// request and might also fail it, so a failure is no evidence against the chosen backend.
	IsBound bool
}

// isLongPoll reports whether the response arrived long after the responses to newer requests. Such a response says
// nothing about the backend's current state.
func (s *Stats) isLongPoll(o *Outcome) bool { return o.IsOvertaken && o.Latency > s.unusualWait() }

const (
	sampleEvery = 4 * time.Millisecond
	// maxBackoff is the longest time between trials, and so bounds how long a recovery can go unnoticed.
	maxBackoff = 10 * time.Second
)

// Configure sets the policy and the backends to monitor. Pass all backends that get requests, and the ejected ones. If
// a backend is no longer in the list, its history is forgotten, because it has probably left to be repaired. Configure
// reports whether the set of ejected backends has changed.
func (m *Monitor) Configure(p Policy, members []Candidate) (changed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before, weightBefore := len(m.ejected), m.weight
	for _, s := range m.members {
		s.weight = 0
	}
	all := make([]*Stats, len(members))
	m.weight = 0
	for i, c := range members {
		all[i], c.Stats.weight = c.Stats, max(1, c.Weight)
		m.weight += c.Stats.weight
	}
	for _, s := range m.members {
		if s.weight == 0 || p.MaxEjected == 0 && m.policy.MaxEjected > 0 {
			m.setStanding(s, healthy)
			s.forgetLatency()
			s.requestErrors.Reset()
			s.connectionErrors.Reset()
		}
	}
	if m.weight > weightBefore || !p.compares() {
		// A pool that has gained capacity may now have room for all requests of its suspended backends. A policy that
		// makes no comparison ejects them regardless of room.
		m.load.giveBack.set(0)
	}
	m.policy, m.members = p, all
	m.countsBound.Store(!p.compares())
	return len(m.ejected) != before
}

// Observe records the outcome of an attempt at backend s. It reports whether the set of ejected backends has changed.
func (m *Monitor) Observe(s *Stats, now time.Duration, o *Outcome) (changed bool) {
	if o.IsBound && !m.countsBound.Load() {
		if o.Result == Succeeded && s.IsSuspended() {
			// A suspended backend gets little else than its sessions, so they must be able to clear it.
			m.mu.Lock()
			defer m.mu.Unlock()
			m.blameOnlyClient(s, now, o)
		}
		return false
	}
	result := o.Result
	if result == Abandoned && (o.Latency < m.Late() || o.IsOvertaken) {
		return m.observeImpatience(s, now, o)
	} else if m.IsHung(s, now, o) {
		result = Failed
	}
	if result != Succeeded {
		s.requestErrors.Add(now)
	} else if !s.isLongPoll(o) {
		s.requestErrors.Reset()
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
	if s.weight == 0 {
		return false
	}
	if isSample {
		m.nextSample.Store(int64(now + sampleEvery))
		if (o.Result == Succeeded || o.Result == Abandoned) && o.Latency >= 0 { // errors are not sampled, because they are often fast
			m.observeLatency(s, now, o)
		}
		if !s.IsSuspended() && result != Unreachable {
			changed = m.observeLoad(s, now, o, result == Failed)
		}
	}
	if result == Unreachable { // the backend is probably restarting, and will come back cold
		s.forgetLatency()
	}
	switch result {
	case Succeeded, Rejected:
		m.succeeded(s, now, o)
	case Failed, Unreachable:
		changed = m.failed(s, now, o) || changed
	}
	return changed
}

// SampleLatency records only the latency of a successful attempt. Call it instead of Observe if all that you need from
// the monitor is Stats.Slowness.
func (m *Monitor) SampleLatency(s *Stats, now time.Duration, o *Outcome) {
	if o.Result != Succeeded || o.Latency < 0 || int64(now) < m.nextSample.Load() {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.nextSample.Store(int64(now + sampleEvery))
	if s.weight != 0 {
		m.observeLatency(s, now, o)
	}
}

// IsHung reports whether backend s seems to hang: the client gave up after an unusually long wait, and s answered no
// other request in that time.
func (m *Monitor) IsHung(s *Stats, now time.Duration, o *Outcome) bool {
	return o.Result == Abandoned && o.Latency >= m.Late() && s.Silence(now) >= o.Latency
}

// isTrialDue reports whether it is time to send a trial request to a slow or suspended backend.
func (s *Stats) isTrialDue(now time.Duration) bool {
	return (s.penalty.Load() != 0 || s.IsSuspended()) && int64(now) >= s.nextTrial.Load()
}

// BeginTrial reports whether the request that was just given to the backend is a trial.
func (s *Stats) BeginTrial(now time.Duration) bool {
	// For now, put off the next trial by maxBackoff. It is usually brought forward once this trial's outcome is known.
	return s.isTrialDue(now) && s.nextTrial.Swap(int64(now+maxBackoff)) <= int64(now)
}

// backOff doubles the interval between trials, and schedules the next trial. The interval starts at `first`, and grows
// up to maxBackoff.
func (s *Stats) backOff(now, first time.Duration) {
	s.backoff = min(max(2*s.backoff, first), maxBackoff)
	s.nextTrial.Store(int64(now + s.backoff))
}
