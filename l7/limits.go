package l7

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/siphash"
	"github.com/cirque-lb/lb/l7/internal/quota"
)

// LimitsMemory returns the memory for the limits that all workers of a node share. It returns kept
// if this program can use it, and otherwise creates new memory.
func LimitsMemory(kept *os.File) (*os.File, error) {
	if kept != nil && quota.Fits(kept) {
		return kept, nil
	}
	return quota.Create()
}

// openLimits opens the shared memory. The proxy gets one of its own if there is none, or if the
// supervisor belongs to a version with another layout.
func (p *Proxy) openLimits(shared *os.File) (err error) {
	if shared != nil {
		if p.limits, err = quota.Open(shared); err == nil {
			return nil
		}
		p.log.Warn("limits apply to each worker separately until the next upgrade", "err", err)
	}
	p.limits, err = ownLimits()
	return err
}

func ownLimits() (*quota.Table, error) {
	f, err := quota.Create()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return quota.Open(f)
}

// Counts has the counts of one filter. All workers of the node share them. A key is a number that
// Key or KeyOfAddress returned.
type Counts struct {
	table *quota.Table
	seed  [2]uint64

	// For a filter with Rate, whose keys are the same on all nodes.
	nodes *atomic.Pointer[cacheNodes]
	name  [2]uint64 // digest of the name
}

// newCounts returns the counts for a name, which is the same in all processes.
func newCounts(t *quota.Table, name string) *Counts {
	secret := t.Seed()
	base := [2]uint64{binary.LittleEndian.Uint64(secret[:]), binary.LittleEndian.Uint64(secret[8:])}
	digest := sha256.Sum256([]byte(name))
	return &Counts{
		table: t,
		seed:  [2]uint64{siphash.Key(base).Sum([]byte("0" + name)), siphash.Key(base).Sum([]byte("1" + name))},
		name:  [2]uint64{binary.LittleEndian.Uint64(digest[:]), binary.LittleEndian.Uint64(digest[8:])},
	}
}

// secret returns the key for the hashes of keys.
func (c *Counts) secret() [2]uint64 {
	if c.nodes == nil {
		return c.seed
	}
	n := c.nodes.Load()
	if n == nil {
		return c.seed
	}
	limits := &n.tls.limits
	return [2]uint64{binary.LittleEndian.Uint64(limits[:]) ^ c.name[0], binary.LittleEndian.Uint64(limits[8:]) ^ c.name[1]}
}

// OwnCounts returns counts that no other process shares, for tests of filters.
func OwnCounts() (*Counts, error) {
	t, err := ownLimits()
	if err != nil {
		return nil, err
	}
	return newCounts(t, ""), nil
}

// Key returns the key of a text.
func (c *Counts) Key(text string) uint64 {
	return siphash.Key(c.secret()).Sum(unsafe.Slice(unsafe.StringData(text), len(text)))
}

// KeyOfAddress returns the key of an address.
func (c *Counts) KeyOfAddress(a netip.Addr) uint64 {
	if a.Is4() {
		b := a.As4()
		return siphash.Key(c.secret()).Sum(b[:])
	}
	b := a.As16()
	return siphash.Key(c.secret()).Sum(b[:])
}

// Take counts a request and returns 0, or returns how long the client has to wait. interval is the
// time between requests at the average rate. Requests may arrive earlier than that by tolerance.
func (c *Counts) Take(key uint64, at time.Time, interval, tolerance time.Duration) time.Duration {
	return takeSoon(c.table, Rate{Key: key, Interval: interval, Tolerance: tolerance}, at)
}

// maxLoopDelay is how old the time of a loop usually is at most.
const maxLoopDelay = 10 * time.Millisecond

// takeSoon is Table.Take for the time of a loop. Another loop may have counted a request with a later
// time already. So before a rejection for a short time, it looks at the clock.
func takeSoon(t *quota.Table, r Rate, at time.Time) time.Duration {
	wait := t.Take(r.Key, at, r.Interval, r.Tolerance)
	if wait > 0 && wait <= maxLoopDelay {
		if now := time.Now(); now.After(at) {
			return t.Take(r.Key, now, r.Interval, r.Tolerance)
		}
	}
	return wait
}

// Use is a request in progress that Acquire has counted.
type Use = quota.Use

// Acquire counts a request in progress, unless the key has limit of them. If ok is true, call
// Release at the end of the request.
func (c *Counts) Acquire(key uint64, limit int) (use Use, ok bool) {
	return c.table.Acquire(key, limit)
}

// Release ends a request in progress.
func (c *Counts) Release(use Use) { c.table.Release(use) }

// collectEvery is how soon the uses of a killed process end.
const collectEvery = time.Second

// collectLimits ends the uses of killed processes and the leases of dead nodes until ctx ends.
func (p *Proxy) collectLimits(ctx context.Context) {
	tick := time.NewTicker(collectEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			p.limits.Collect()
			p.expireLeases()
		}
	}
}
