package balance

import (
	"sync/atomic"
	"time"
)

// The number of requests that wait for a backend is the quickest sign of its load. But that number includes long polls,
// which cost the backend nothing. They can be recognised by the order of the responses. If the backend has already
// responded to a later request, an earlier request cannot still be in its queue. We call the earlier request
// "overtaken". The "backlog" is the number of waiting requests that are not overtaken.
//
// For example, a backend gets two long polls and then three page requests. It responds to the first page request, which
// overtakes both polls. Four requests are still waiting, but the backlog is only two.

// A Ticket is a request's sequence number at its backend. The first ticket is 1.
type Ticket int64

// Begin counts a request that has begun to wait for the backend's response. The caller must later call End.
func (s *Stats) Begin(now time.Duration) Ticket {
	if s.waiting.Add(1) == 1 {
		s.ResetSilence(now)
	}
	storeCoarsely(&s.lastRequest, now)
	return Ticket(s.lastTicket.Add(1))
}

// End records that the request with ticket t is no longer waiting. If two threads report responses at once, the lower
// ticket may end up in lastServed. The backend then looks a little too busy until its next response.
func (s *Stats) End(t Ticket, hasResponded bool) {
	s.waiting.Add(-1)
	if hasResponded && !s.IsOvertaken(t) {
		s.lastServed.Store(int64(t))
	}
}

// IsOvertaken reports whether the backend has responded to a request with a later ticket than t.
func (s *Stats) IsOvertaken(t Ticket) bool { return t != 0 && int64(t) < s.lastServed.Load() }

// Waiting returns the number of requests between Begin and End.
func (s *Stats) Waiting() int { return int(s.waiting.Load()) }

func (s *Stats) backlog() int {
	served := s.lastServed.Load()
	return min(s.Waiting(), int(s.lastTicket.Load()-served))
}

// ResetSilence restarts the measurement of Silence. Call ResetSilence when a response begins, or when a request goes to
// a backend that has no outstanding requests.
func (s *Stats) ResetSilence(now time.Duration) { storeCoarsely(&s.silentSince, now) }

// Silence returns for how long a backend with waiting requests has not responded. The result can be up to 10 ms too
// long.
func (s *Stats) Silence(now time.Duration) time.Duration {
	return now - time.Duration(s.silentSince.Load())
}

// clockStep is the resolution of the timestamps in Stats. Thanks to this coarse resolution, not every request has to
// write the timestamps.
const clockStep = 10 * time.Millisecond

func storeCoarsely(to *atomic.Int64, t time.Duration) {
	if t-time.Duration(to.Load()) > clockStep {
		to.Store(int64(t))
	}
}

// NoteWait reports a request that has been waiting for some time. If the request is overtaken and unusually old, the
// monitor concludes that the pool has long polls.
func (m *Monitor) NoteWait(s *Stats, t Ticket, now, waited time.Duration) {
	if s.IsOvertaken(t) && waited > max(shortestPoll, 4*time.Duration(m.typical.Load())) {
		storeCoarsely(&m.pollsUntil, now+3*maxBackoff)
	}
}

func (m *Monitor) hasPolls(now time.Duration) bool { return int64(now) < m.pollsUntil.Load() }

const (
	// longWait is the shortest wait that can indicate a backend that has stopped.
	longWait = time.Second
	// An expensive request, such as a search or a report, is overtaken like a long poll, but it occupies a worker. Such
	// requests seldom take as long as shortestPoll, whereas polls usually last for 20 s or more.
	shortestPoll = 5 * time.Second
)

// isOverlooked reports whether s has had no request for so long that it should get one, even though it looks busy. The
// requests that wait at s may be just long polls. The only way to find out is to send a new request, and see whether s
// responds. As long as s does not respond, the interval between these requests doubles.
func (m *Monitor) isOverlooked(s *Stats, now time.Duration) bool {
	last, first := time.Duration(s.lastRequest.Load()), max(2*longWait, m.Late())
	if m.hasPolls(now) {
		first = time.Duration(m.typical.Load())
	}
	return now-last > max(first, min(s.Silence(last), maxBackoff))
}

// hasStopped reports whether several requests in a row have waited far longer than is usual at this backend.
func (s *Stats) hasStopped(now time.Duration) bool {
	return s.backlog() >= 4 && s.usualLatency.Load() > 0 && s.Silence(now) > s.unusualWait()
}

func (s *Stats) unusualWait() time.Duration {
	return max(longWait, maxSlowness*time.Duration(s.usualLatency.Load()))
}

// Errors counts consecutive attempts that ended quickly and without useful work. A backend that fails fast has nothing
// in progress, so it looks idle and would attract the other backends' requests. To prevent that, a backend never takes
// a turn from a backend with fewer errors.
type Errors struct {
	count atomic.Int32
	until atomic.Int64
}

const maxErrors = 8

// ErrorsOf returns one of the backend's two error counts. Pass true for the errors of TCP connections and tunnels, or
// false for those of ordinary requests. The counts are separate because a backend that serves pages may still fail
// every WebSocket.
func (s *Stats) ErrorsOf(connections bool) *Errors {
	if connections {
		return &s.connectionErrors
	}
	return &s.requestErrors
}

// Add counts an error. All counted errors expire 10 s after the last error.
func (e *Errors) Add(now time.Duration) {
	if e.count.Load() < maxErrors {
		e.count.Add(1)
	}
	storeCoarsely(&e.until, now+maxBackoff)
}

// Reset clears the count. Call Reset after a success.
func (e *Errors) Reset() {
	if e.count.Load() != 0 {
		e.count.Store(0)
	}
}

// Count returns the number of recent errors in a row, up to 8.
func (e *Errors) Count(now time.Duration) int32 {
	if n := e.count.Load(); n != 0 && int64(now) < e.until.Load() {
		return min(n, maxErrors)
	}
	return 0
}
