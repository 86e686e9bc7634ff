package stock

import (
	"time"

	"github.com/cirque-lb/lb/l7"
)

// Bandwidth limits how fast response bodies go to clients. It is a token bucket of bytes.
type Bandwidth struct {
	Rate   int64   // bytes per second
	Burst  int64   // bytes that may go ahead of the rate
	Counts *Counts // holds a bucket for each client; nil if each response has its own
}

// BandwidthStep is how long one piece of a limited body takes. A bucket tolerates at least as much, so that a late timer
// does not lower the rate.
const BandwidthStep = 50 * time.Millisecond

// Bucket is the account that one response pays from.
type Bucket struct {
	limit  *Bandwidth
	key    uint64    // the client's key in limit.Counts
	paidAt time.Time // without limit.Counts: when the bytes so far would have been sent at the rate
}

// BucketOf returns the bucket for a request's response.
func (b *Bandwidth) BucketOf(s *l7.Session) Bucket {
	if b.Counts == nil {
		return Bucket{limit: b}
	}
	return Bucket{limit: b, key: b.Counts.KeyOfAddress(s.ClientNetwork())}
}

// Reserve pays for n bytes, and returns how long they must wait. It never refuses, so the responses that share a bucket
// take turns in the order of their calls.
func (b *Bucket) Reserve(n int, now time.Time) time.Duration {
	const forever = 1 << 61
	cost, tolerance := b.limit.timeOf(int64(n)), max(b.limit.timeOf(b.limit.Burst), BandwidthStep)
	if c := b.limit.Counts; c != nil {
		delay, _ := c.Reserve(&Rate{Key: b.key, Interval: cost, Tolerance: tolerance, Wait: forever}, now)
		return delay
	}
	ahead := max(0, b.paidAt.Sub(now))
	b.paidAt = now.Add(ahead + cost)
	return max(0, ahead-tolerance)
}

// Refund returns n reserved bytes that were not sent. Otherwise each cancelled response would delay the client's others.
func (b *Bucket) Refund(n int, now time.Time) { b.Reserve(-n, now) }

func (b *Bandwidth) timeOf(bytes int64) time.Duration {
	return time.Duration(float64(bytes) / float64(b.Rate) * float64(time.Second))
}
