package balance

import (
	"net/netip"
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
	farSlower   atomic.Int64 // see hasFarFasterPeer; 0: unknown
	pollsUntil  atomic.Int64 // the pool counts as having long polls until this time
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
	// Each request uses the first 56 bytes. load.go explains the counts.
	lastTicket  atomic.Int64
	lastServed  atomic.Int64 // the highest ticket that has a response
	lastRequest atomic.Int64 // when Begin was last called
	silentSince atomic.Int64 // the last response, or the first request after a time without any
	waiting     atomic.Int32
	debt        atomic.Int32 // see earnedPerTurn
	penalty     atomic.Int32 // the slowness by which ewma avoids the backend; 0 while it warms up
	standing    atomic.Int32

	requestErrors, connectionErrors Errors

	nextTrial     atomic.Int64
	recentLatency atomic.Int64 // latency.recent as a time
	usualLatency  atomic.Int64 // latency.usual as a time; 0: unknown
	slowness      atomic.Int32 // how many percent of the expected time its responses take; 0: it is not slow

	weight  int           // 0: it is no member
	backoff time.Duration // between trials
	latency backendLatency
	episode *episode // nil while it is healthy
	// The backend has lately served others while one client failed. Until this time, one client alone cannot suspend it.
	needsTwoClientsUntil time.Duration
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
	Result      Result
	Latency     time.Duration // from the end of the request to the beginning of the response, or to the failure; negative: unknown
	Queued      time.Duration // in the proxy, before the attempt
	IsOvertaken bool          // see Stats.IsOvertaken
	Client      netip.Addr    // the network of the client; needed only for a failure, or while Stats.IsObserved
	Trial       bool          // see Stats.BeginTrial
	// IsBound is set if a session, a hash key or a filter has chosen the backend. The other backends never get such a
	// request and might fail it as well, so it is no evidence against this one.
	IsBound bool
}

// isLongPoll reports whether the response is so much later than newer ones that it tells nothing about the backend now.
func (s *Stats) isLongPoll(o *Outcome) bool { return o.IsOvertaken && o.Latency > s.unusualWait() }

const (
	sampleEvery = 4 * time.Millisecond
	// maxBackoff bounds the time for which a recovery goes unnoticed.
	maxBackoff = 10 * time.Second
)

// Configure sets the policy, and the backends that get requests or are ejected. It forgets the history of the others,
// since a backend usually leaves for a repair. It reports whether Ejected has changed.
func (m *Monitor) Configure(p Policy, members []Candidate) (changed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := len(m.ejected)
	for _, s := range m.members {
		s.weight = 0
	}
	all := make([]*Stats, len(members))
	for i, c := range members {
		all[i], c.Stats.weight = c.Stats, max(1, c.Weight)
	}
	for _, s := range m.members {
		if s.weight == 0 || p.MaxEjected == 0 && m.policy.MaxEjected > 0 {
			m.setStanding(s, healthy)
			s.forgetLatency()
			s.requestErrors.Reset()
			s.connectionErrors.Reset()
		}
	}
	m.policy, m.members = p, all
	m.countsBound.Store(!p.compares())
	return len(m.ejected) != before
}

// Observe records the outcome of an attempt at s, and reports whether Ejected has changed.
func (m *Monitor) Observe(s *Stats, now time.Duration, o *Outcome) (changed bool) {
	if o.IsBound && !m.countsBound.Load() {
		return false
	}
	result := o.Result
	if result == Abandoned && (o.Latency < m.Late() || o.IsOvertaken) {
		return false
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
		if (o.Result == Succeeded || o.Result == Abandoned) && o.Latency >= 0 { // an error is often fast
			m.observeLatency(s, now, o)
		}
		if !s.IsSuspended() && result != Unreachable {
			changed = m.observeLoad(s, now, o, result == Failed)
		}
	}
	if result == Unreachable { // it probably restarts, and will be cold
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

// SampleLatency is Observe for a monitor that only reports Stats.Slowness.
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

// IsHung reports whether a client has given up after an unusually long wait, in which s has answered no other request.
func (m *Monitor) IsHung(s *Stats, now time.Duration, o *Outcome) bool {
	return o.Result == Abandoned && o.Latency >= m.Late() && s.Silence(now) >= o.Latency
}

// isTrialDue reports whether a backend that is slow or suspended should get a request nevertheless.
func (s *Stats) isTrialDue(now time.Duration) bool {
	return (s.penalty.Load() != 0 || s.IsSuspended()) && int64(now) >= s.nextTrial.Load()
}

// BeginTrial reports whether the request that was just given to the backend is a trial.
func (s *Stats) BeginTrial(now time.Duration) bool {
	// The outcome usually sets an earlier time for the next one.
	return s.isTrialDue(now) && s.nextTrial.Swap(int64(now+maxBackoff)) <= int64(now)
}

// backOff doubles the time between trials, which is at least first.
func (s *Stats) backOff(now, first time.Duration) {
	s.backoff = min(max(2*s.backoff, first), maxBackoff)
	s.nextTrial.Store(int64(now + s.backoff))
}
