package cachestore

import (
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/siphash"
)

// # Invalidations
//
// Any client can cause an invalidation with a POST. So an invalidation must not wait, fail, or use up a slot in the
// ring of purge orders. Instead it writes an "invalid since" time for the URL or tag into a fixed-size table. A shared
// clock holds the time of the latest invalidation.
//
// Each record has a mark: the value of that clock when the record's fetch started, or when it was last checked. The
// record is invalid if the table holds a later time for its URL or for one of its tags.
//
//	invalidation                                 check
//	I1 load the clock, select a later time       C1 load the clock; done if it equals the mark
//	I2 write the time into the table             C2 compare the table with the mark
//	I3 swap the clock to the time, or repeat     C3 store the clock of C1 as the mark
//
// A finished invalidation is never missed. If C1 comes after I3, then C2 finds the new time in the table. If C1 comes
// before I3, the mark stays below the new time, so the next check finds it.

// Name identifies a URL or a tag in invalidations. It has 56 bits and is the same on all nodes.
type Name uint64

const nameBits = 56

// URLName returns the Name for the URL at the start of a cache key.
func URLName(key []byte) Name {
	return Name(siphash.Key{}.Sum(urlOf(key))>>(64-nameBits) | 1<<32) // bit 32 distinguishes it from tag names
}

// TagName returns the Name for a tag. It uses only 32 bits, because it must fit into the lower half of the hash that
// Store.Tag returns.
func TagName(tag []byte) Name { return Name(uint32(siphash.Key{}.Sum(tag))) }

func (n Name) isTag() bool { return n>>32 == 0 }

// place returns the hash that selects the bucket of a name. Clients cannot predict it.
func (s *Store) place(n Name) uint64 {
	var text [8]byte
	binary.LittleEndian.PutUint64(text[:], uint64(n))
	return s.header.seed.Sum(text[:])
}

// Invalidation times are in ticks of 16 us since 1970. They keep increasing even if the host's clock does not.
const (
	tickShift = 14
	timeBits  = 48
	timeMask  = 1<<timeBits - 1
)

func ticks(t time.Time) uint64 { return uint64(max(t.UnixNano(), 0)) >> tickShift }

// sinceBucket is one cache line of a sinceTable. Each entry holds the upper 16 bits of a name's hash (see Store.place),
// and the time at which that name was invalidated.
type sinceBucket struct {
	entries [7]atomic.Uint64
	// floor is the latest time among the entries that were overwritten. Their names are lost, so every name in this
	// bucket counts as invalidated at that time.
	floor atomic.Uint64
}

// sinceTable has the time of the last invalidation of each name. It may return a later time than the
// true one, but never an earlier one.
type sinceTable []sinceBucket

const (
	sinceBuckets = 1 << 16 // 4 MiB

	// sweepAfter is the number of invalidations after which the maintenance rechecks all records in memory.
	//
	// When a bucket overflows, it drops its oldest invalidation. All of the bucket's records that have not been checked
	// since that invalidation then count as invalid (see sinceBucket.floor). With regular sweeps, this hits valid
	// records only if a bucket overflows between two sweeps. That happens to one bucket in 16 million.
	sweepAfter = sinceBuckets / 2
)

func (t sinceTable) bucket(place uint64) *sinceBucket { return &t[place%uint64(len(t))] }

// raise records an invalidation time for the hash `place`. If that hash has no entry yet, raise overwrites the oldest
// entry.
func (b *sinceBucket) raise(place, since uint64) {
	entry := place&^timeMask | since
	for {
		at, old := b.vacancy(place)
		if (old^place)>>timeBits != 0 {
			// The entry belongs to another name, so save its time in b.floor before overwriting it. Readers load the
			// entries first and b.floor last, so they find that time in one or the other.
			raiseWord(&b.floor, old&timeMask)
		} else if old >= entry {
			return
		}
		if at.CompareAndSwap(old, entry) {
			return
		}
	}
}

// vacancy returns the entry for the hash `place`, or else the oldest entry.
func (b *sinceBucket) vacancy(place uint64) (at *atomic.Uint64, old uint64) {
	for i := range b.entries {
		e := b.entries[i].Load()
		if (e^place)>>timeBits == 0 {
			return &b.entries[i], e
		}
		if at == nil || e&timeMask < old&timeMask {
			at, old = &b.entries[i], e
		}
	}
	return at, old
}

// exact returns the invalidation time recorded for the hash `place`, or 0 if it has no entry.
func (b *sinceBucket) exact(place uint64) (since uint64) {
	for i := range b.entries {
		if e := b.entries[i].Load(); (e^place)>>timeBits == 0 {
			since = max(since, e&timeMask)
		}
	}
	return since
}

// latest returns an upper bound on the time at which the hash `place` was last invalidated.
func (b *sinceBucket) latest(place uint64) uint64 {
	since := b.exact(place)
	return max(since, b.floor.Load())
}

func raiseWord(word *atomic.Uint64, to uint64) {
	for old := word.Load(); old < to && !word.CompareAndSwap(old, to); old = word.Load() {
	}
}

// Invalidate removes all objects that have the given URL or tag, for all processes and on all disks. This includes
// responses that are still being fetched. It never blocks, allocates or fails.
func (s *Store) Invalidate(n Name) {
	h, place := s.header, s.place(n)
	for {
		clock := h.invalidClock.Load()
		since := max(clock+1, ticks(time.Now()))
		s.since.bucket(place).raise(place, since)
		// Update the disks' table before advancing the clock, to catch a copy that is being read from disk.
		s.invalidateOnDisks(n, place, since)
		if h.invalidClock.CompareAndSwap(clock, since) {
			// Update the disks' table again, to catch a copy that is being written to disk.
			s.invalidateOnDisks(n, place, since)
			h.invalidations.Add(1)
			return
		}
	}
}

// InvalidatedAt returns a number that changes whenever the key's URL is invalidated, or 0 if it never was.
func (s *Store) InvalidatedAt(key []byte) uint64 {
	if s.header.invalidClock.Load() == 0 {
		return 0
	}
	place := s.place(URLName(key))
	return s.since.bucket(place).latest(place)
}

// invalidated reports whether o has been invalidated. The caller must have pinned o.
func (s *Store) invalidated(o Object) bool {
	mark, clock := o.r.mark.Load(), s.header.invalidClock.Load()
	if mark == clock {
		return false
	}
	if s.lastInvalidation(s.since, (*sinceBucket).latest, o.Key(), o.tags()) > mark {
		return true
	}
	raiseWord(&o.r.mark, clock)
	return false
}

// lastInvalidation looks up an object's URL and tags in t by calling read(), and returns the latest time found.
func (s *Store) lastInvalidation(t sinceTable, read func(*sinceBucket, uint64) uint64, key, tags []byte) uint64 {
	if len(urlOf(key)) == 0 {
		// A key without a URL belongs to a body slice. It needs no check, because readers reach it only through its
		// object.
		return 0
	}
	place := s.place(URLName(key))
	since := read(t.bucket(place), place)
	for ; len(tags) >= 8; tags = tags[8:] {
		place = s.place(Name(uint32(binary.NativeEndian.Uint64(tags))))
		since = max(since, read(t.bucket(place), place))
	}
	return since
}

// invalidatedSince reports whether an object was invalidated after t. It looks only at the entries for the object's own
// URL and tags. If it also used sinceBucket.floor, which applies to every name in a bucket, every old object from
// another node would count as invalidated.
func (s *Store) invalidatedSince(t time.Time, key, tags []byte) bool {
	since := s.lastInvalidation(s.since, (*sinceBucket).exact, key, tags)
	if s.HasDisks() { // the disks also know invalidations from before this shared memory was created
		since = max(since, s.lastInvalidation(s.diskSince, (*sinceBucket).exact, key, tags))
	}
	return since > ticks(t)
}
