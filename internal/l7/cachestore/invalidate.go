package cachestore

import (
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/siphash"
)

// # Invalidations
//
// Any client can cause an invalidation with a POST, so an invalidation must not wait, fail, or use up a slot in the
// ring of purge orders. Instead it writes an "invalid since" time into a fixed-size table. Each record has a mark,
// which is the clock value when its fetch started or it was last checked. The record is invalid if the table holds a
// later time for its URL or for one of its tags.
//
//	invalidation                                 check
//	I1 load the clock, select a later time       C1 load the clock; done if it equals the mark
//	I2 write the time into the table             C2 compare the table with the mark
//	I3 swap the clock to the time, or repeat     C3 store the clock of C1 as the mark
//
// A mark stored before I3 is less than the new time. A check that loads the clock after I3 finds the time in the table.
// So no check misses a finished invalidation.

// Name identifies a URL or a tag in invalidations. It has 56 bits and is the same on all nodes.
type Name uint64

const nameBits = 56

// URLName returns the name of the URL with which a key begins.
func URLName(key []byte) Name {
	return Name(siphash.Key{}.Sum(urlOf(key))>>(64-nameBits) | 1<<32) // bit 32 distinguishes it from tag names
}

// TagName returns the name of a tag. It has only 32 bits, because it is a part of Store.Tag.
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

// sinceBucket is a cache line of a sinceTable. An entry has the upper 16 bits of a place, and a time.
type sinceBucket struct {
	entries [7]atomic.Uint64
	floor   atomic.Uint64 // the latest time among overwritten entries; every name in the bucket counts as invalidated then
}

// sinceTable has the time of the last invalidation of each name. It may return a later time than the
// true one, but never an earlier one.
type sinceTable []sinceBucket

const (
	sinceBuckets = 1 << 16 // 4 MiB

	// sweepAfter is the number of invalidations after which the maintenance checks all records in memory and advances
	// their marks. This keeps a bucket's floor from removing valid records. The floor can pass a mark only if the
	// bucket overflows between two sweeps, which happens to one bucket in 16 million.
	sweepAfter = sinceBuckets / 2
)

func (t sinceTable) bucket(place uint64) *sinceBucket { return &t[place%uint64(len(t))] }

// raise records a time for a place. If the place has no entry yet, it overwrites the oldest one.
func (b *sinceBucket) raise(place, since uint64) {
	entry := place&^timeMask | since
	for {
		at, old := b.vacancy(place)
		if (old^place)>>timeBits != 0 {
			// Raise the floor before overwriting the entry. Readers load the floor after the entries, so they cannot
			// miss both.
			raiseWord(&b.floor, old&timeMask)
		} else if old >= entry {
			return
		}
		if at.CompareAndSwap(old, entry) {
			return
		}
	}
}

// vacancy returns the entry of a place, or else the oldest one.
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

// exact returns the time recorded for a place, or 0 if it has no entry.
func (b *sinceBucket) exact(place uint64) (since uint64) {
	for i := range b.entries {
		if e := b.entries[i].Load(); (e^place)>>timeBits == 0 {
			since = max(since, e&timeMask)
		}
	}
	return since
}

// latest returns a time that is not before the last invalidation of a place.
func (b *sinceBucket) latest(place uint64) uint64 {
	since := b.exact(place)
	return max(since, b.floor.Load())
}

func raiseWord(word *atomic.Uint64, to uint64) {
	for old := word.Load(); old < to && !word.CompareAndSwap(old, to); old = word.Load() {
	}
}

// Invalidate removes the objects of a URL or with a tag, for all processes and on all disks. This
// includes the responses of fetches in progress. It never blocks, allocates or fails.
func (s *Store) Invalidate(n Name) {
	h, place := s.header, s.place(n)
	for {
		clock := h.invalidClock.Load()
		since := max(clock+1, ticks(time.Now()))
		s.since.bucket(place).raise(place, since)
		s.invalidateOnDisks(n, place, since) // before the swap, for a copy that is being read from disk
		if h.invalidClock.CompareAndSwap(clock, since) {
			s.invalidateOnDisks(n, place, since) // again, for a copy that is being written to disk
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

// invalidated reports whether an invalidation removes an object. The object is pinned.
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

// lastInvalidation looks up an object's URL and tags in t, using the function read, and returns the latest time found.
func (s *Store) lastInvalidation(t sinceTable, read func(*sinceBucket, uint64) uint64, key, tags []byte) uint64 {
	if len(urlOf(key)) == 0 {
		return 0 // a later slice, which readers reach only through its object
	}
	place := s.place(URLName(key))
	since := read(t.bucket(place), place)
	for ; len(tags) >= 8; tags = tags[8:] {
		place = s.place(Name(uint32(binary.NativeEndian.Uint64(tags))))
		since = max(since, read(t.bucket(place), place))
	}
	return since
}

// invalidatedSince reports whether an object was invalidated after t. It counts only exact entries and ignores
// sinceBucket.floor. The floor applies to every name in its bucket, so every old object from another node would count
// as invalidated.
func (s *Store) invalidatedSince(t time.Time, key, tags []byte) bool {
	since := s.lastInvalidation(s.since, (*sinceBucket).exact, key, tags)
	if s.HasDisks() { // the disks also know invalidations from before this shared memory was created
		since = max(since, s.lastInvalidation(s.diskSince, (*sinceBucket).exact, key, tags))
	}
	return since > ticks(t)
}
