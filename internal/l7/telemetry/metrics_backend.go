package telemetry

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
)

// Backend holds the per-backend counters that every request updates. Threads count in their own Batch first, so a
// reader must flush all batches before reading.
type Backend struct {
	Requests atomic.Uint64
	times    atomic.Pointer[Histogram] // nil until the first response, so that an unused backend needs no histogram
}

// FirstByteTimes returns the times to the heads of the backend's responses, or nil if there has been none.
func (b *Backend) FirstByteTimes() *stats.Timing {
	if h := b.times.Load(); h != nil {
		return h.Timing()
	}
	return nil
}

func (b *Backend) histogram() *Histogram {
	if b.times.Load() == nil {
		b.times.CompareAndSwap(nil, new(Histogram))
	}
	return b.times.Load()
}

// Batch holds one thread's counts for a few backends, so that the thread does not write to cache lines shared with
// other threads. It has a fixed number of slots, however many backends there are. The first backend that needs a slot
// keeps it until Reset. Other backends that map to the same slot are counted directly in their Backend. Any thread may
// call Flush, but only the owning thread may call the other methods.
type Batch struct {
	owners [batchSlots]*Backend // the owning thread changes the entries under mu

	mu     sync.Mutex // guards counts
	counts [batchSlots]batchCounts
}

const batchSlots = 64

type batchCounts struct {
	requests uint64
	buckets  stats.TimingCounts
	sum      uint64 // nanoseconds
}

// Request counts a request to b. number selects the slot, so the backends of a pool should have consecutive numbers.
func (t *Batch) Request(b *Backend, number int) {
	c := t.lock(b, number)
	if c == nil {
		b.Requests.Add(1)
		return
	}
	c.requests++
	t.mu.Unlock()
}

// Response counts the time to the head of a response.
func (t *Batch) Response(b *Backend, number int, d time.Duration) {
	c := t.lock(b, number)
	if c == nil {
		b.histogram().Observe(d)
		return
	}
	c.buckets[bucketOf(d)]++
	c.sum += uint64(max(d, 0))
	t.mu.Unlock()
}

// lock locks mu and returns the counts of b. It returns nil if another backend has the slot.
func (t *Batch) lock(b *Backend, number int) *batchCounts {
	i := uint(number) % batchSlots
	if owner := t.owners[i]; owner != b && owner != nil {
		return nil
	}
	t.mu.Lock()
	t.owners[i] = b
	return &t.counts[i]
}

// Flush moves the counts to their backends.
func (t *Batch) Flush() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, b := range &t.owners {
		if b == nil {
			continue
		}
		c := &t.counts[i]
		if c.requests > 0 {
			b.Requests.Add(c.requests)
		}
		if c.buckets != (stats.TimingCounts{}) {
			h := b.histogram()
			h.sum.Add(c.sum)
			for k, n := range &c.buckets {
				if n > 0 {
					h.bucket(k).Add(n)
				}
			}
		}
		*c = batchCounts{}
	}
}

// Reset flushes the counts and frees all slots, so that the backends that are busy now can take the slots.
func (t *Batch) Reset() {
	t.Flush()
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.owners[:])
}
