package stock

import (
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/l7"
)

// Rate has the limits for the requests with one key.
type Rate struct {
	Key       uint64        // from Counts.Key or Counts.KeyOfAddress
	Interval  time.Duration // between requests at the average rate; 0: no limit
	Tolerance time.Duration // how much earlier than that a request may come
	Wait      time.Duration // how long a request that comes still earlier is delayed at most, instead of a 429
	DryRun    bool          // requests are neither rejected nor delayed; see Enforce
	Shared    bool          // several clients may have the key, so the rules of protect.ban do not count its 429
	InFlight  int           // concurrent requests; 0: no limit
	Err       error         // ends the request instead, as the error of a Request phase does
}

// Enforce applies the result of counting a request: its delay, or the error that rejects it. It returns the error for the
// client. With DryRun it only counts the event, and sets the log field with the name of the filter.
func (r *Rate) Enforce(s *l7.Session, filter string, delay time.Duration, rejection error) error {
	switch {
	case rejection == nil && delay <= 0:
	case r.DryRun:
		event := "would_delay"
		if rejection != nil {
			event = "would_reject"
		}
		s.Count(filter, event)
		s.LogField(filter, event)
	case rejection != nil:
		r.noteLimit(s)
		return rejection
	default:
		r.noteLimit(s) // the proxy may reject the delay
		s.Count(filter, "delayed")
		s.Delay(delay)
	}
	return nil
}

func (r *Rate) noteLimit(s *l7.Session) {
	if p := Of(s).proxy; p != nil {
		p.NoteLimit(r.Shared)
	}
}

// Use is a request in progress that Acquire has counted.
type Use = quota.Use

// Counts has the counts of one filter. All workers of the node share them. A key is a number that
// Key or KeyOfAddress returned. The methods may be called concurrently.
type Counts quota.Counts

// OwnCounts returns counts that no other process shares, for tests of filters.
func OwnCounts() (*Counts, error) {
	t, err := quota.Private()
	if err != nil {
		return nil, err
	}
	return (*Counts)(t.Counts("", nil)), nil
}

// Key returns the key of a text.
func (c *Counts) Key(text string) uint64 { return (*quota.Counts)(c).Key(text) }

// KeyOfAddress returns the key of an address.
func (c *Counts) KeyOfAddress(a netip.Addr) uint64 { return (*quota.Counts)(c).KeyOfAddress(a) }

// Take counts a request and returns 0, or returns how long the client has to wait. interval is the
// time between requests at the average rate. Requests may arrive earlier than that by tolerance.
func (c *Counts) Take(key uint64, at time.Time, interval, tolerance time.Duration) time.Duration {
	return max(0, c.table().Reserve(key, at, interval, tolerance))
}

// Reserve is Take for a Rate. It returns the delay of a request that it has counted, or how long the client has to wait.
func (c *Counts) Reserve(r *Rate, at time.Time) (delay, retryAfter time.Duration) {
	result := c.table().Reserve(r.Key, at, r.Interval, r.Tolerance+r.Wait)
	return max(0, -result-r.Tolerance), max(0, result)
}

// Acquire counts a request in progress, unless the key has limit of them. If ok is true, call
// Release at the end of the request.
func (c *Counts) Acquire(key uint64, limit int) (use Use, ok bool) {
	return c.table().Acquire(key, limit)
}

// Release ends a request in progress.
func (c *Counts) Release(use Use) { c.table().Release(use) }

func (c *Counts) table() *quota.Table { return (*quota.Counts)(c).Table() }
