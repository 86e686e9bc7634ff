package stock

import (
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/l7"
)

// Rate holds the limits for the requests that share one key.
type Rate struct {
	Key       uint64        // from Counts.Key or Counts.KeyOfAddress
	Interval  time.Duration // the time between requests at the average rate; 0 means no limit
	Tolerance time.Duration // how far ahead of that rate a request may arrive
	// Wait is the longest delay for a request that arrives earlier than Tolerance allows. A request that would have to
	// wait longer gets a 429.
	Wait   time.Duration
	DryRun bool // requests are neither rejected nor delayed; see Enforce
	// Shared is set if several clients may have the same key. A 429 then does not count towards a ban (protect.ban).
	Shared   bool
	InFlight int   // the limit on concurrent requests; 0 means no limit
	Err      error // if set, the request fails with this error, as from a Request phase
}

// Enforce acts on the result of a rate check: it delays the request, or returns the rejection error. With DryRun, the
// request always passes at once. Enforce then records "would_delay" or "would_reject" in the metrics and the access
// log.
func (r *Rate) Enforce(s *l7.Session, filter string, delay time.Duration, rejection error) error {
	switch {
	case rejection == nil && delay <= 0:
	case r.DryRun:
		event := "would_delay"
		if rejection != nil {
			event = "would_reject"
		}
		Of(s).Count(filter, event)
		s.LogField(filter, event)
	case rejection != nil:
		r.noteLimit(s)
		return rejection
	default:
		// The proxy may still reject the request instead of delaying it. It then needs to know whether the key is
		// shared.
		r.noteLimit(s)
		Of(s).Count(filter, "delayed")
		s.Delay(delay)
	}
	return nil
}

func (r *Rate) noteLimit(s *l7.Session) {
	if p := Of(s).proxy; p != nil {
		p.NoteLimit(r.Shared)
	}
}

// ConnectionLimit limits the connections of a tcp or tls listener. A client is given as its network (protect.ipv6_prefix).
// The caller releases each Use other than 0 when the connection ends, even one that came with an error.
type ConnectionLimit interface {
	// Admit counts a new connection, and returns an error if it exceeds a limit.
	Admit(client netip.Addr, at time.Time) (Use, error)
	// Count counts a connection that another process has admitted.
	Count(client netip.Addr) Use
	// IsDryRun reports whether an error from Admit is only to be reported.
	IsDryRun() bool
}

// Use is a request in progress that Acquire has counted.
type Use = quota.Use

// Counts holds one filter's counters, which all of the node's workers share. Keys come from Key or KeyOfAddress. The
// methods may be called concurrently.
type Counts quota.Counts

// OwnCounts returns counts that no other process shares, for tests of filters.
func OwnCounts() (*Counts, error) {
	t, err := quota.Private()
	if err != nil {
		return nil, err
	}
	return (*Counts)(t.Counts("", nil)), nil
}

// Key returns the key for a text.
func (c *Counts) Key(text string) uint64 { return (*quota.Counts)(c).Key(text) }

// KeyOfAddress returns the key for an address.
func (c *Counts) KeyOfAddress(a netip.Addr) uint64 { return (*quota.Counts)(c).KeyOfAddress(a) }

// Take counts a request and returns 0 if the request is within the rate. If not, it returns how long the client has to
// wait. interval is the time between requests at the average rate, and requests may arrive up to tolerance ahead of
// that rate. For example, an interval of 100 ms and a tolerance of 900 ms allow 10 requests a second, in bursts of up
// to 10.
func (c *Counts) Take(key uint64, at time.Time, interval, tolerance time.Duration) time.Duration {
	return max(0, c.table().Reserve(key, at, interval, tolerance))
}

// Reserve is like Take, for a Rate. If the request is allowed, Reserve counts it and returns how long to delay it. If
// the request is rejected, retryAfter is how long the client must wait before it tries again.
//
// A delayed request takes its turn when it arrives, because requests that tried again later would overtake each other.
// If its client leaves, the turn stays unused: returning it would let two requests continue together.
func (c *Counts) Reserve(r *Rate, at time.Time) (delay, retryAfter time.Duration) {
	result := c.table().Reserve(r.Key, at, r.Interval, r.Tolerance+r.Wait)
	return max(0, -result-r.Tolerance), max(0, result)
}

// Acquire counts a request in progress, unless the key's requests in progress have already reached the limit. If ok is
// true, call Release at the end of the request.
func (c *Counts) Acquire(key uint64, limit int) (use Use, ok bool) {
	return c.table().Acquire(key, limit)
}

// Release ends a request in progress.
func (c *Counts) Release(use Use) { c.table().Release(use) }

func (c *Counts) table() *quota.Table { return (*quota.Counts)(c).Table() }
