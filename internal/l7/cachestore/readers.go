package cachestore

import (
	"slices"
	"sync/atomic"
	"time"
)

// The readers of a growing body may run in a different process from its fetch, and may be killed. So they signal to the
// fetch through leases, which expire unless they are renewed.

// LeaseTime is how long MarkRead and Pause apply.
const LeaseTime = time.Second

// lease holds the time of its last renewal, in leaseUnit, modulo 2^32. noLease and leaseClosed are special values, not
// times.
type lease struct{ atomic.Uint32 }

const (
	leaseUnit = 8 * time.Millisecond

	noLease     = 0
	leaseClosed = 1
)

func leaseAt(now time.Time) uint32 {
	return max(uint32(now.UnixNano()/int64(leaseUnit)), leaseClosed+1)
}

// isValid reports whether a lease still applies. A renewal time in the future is valid too: each event loop reads the
// clock only once per turn, so the caller's time may lag behind another loop's.
func isValid(renewed uint32, now time.Time) bool {
	age := int32(leaseAt(now) - renewed)
	return renewed > leaseClosed && max(age, -age) < int32(LeaseTime/leaseUnit)
}

// MarkRead records that a Filling object has a reader besides the request that caused its fetch. The store then keeps
// each new slice for LeaseTime, so that the reader can pin it. MarkRead reports false after Fill.Abandon.
func (o Object) MarkRead(now time.Time) bool {
	for at := leaseAt(now); ; {
		old := o.r.read.Load()
		if old == leaseClosed || old == at || o.r.read.CompareAndSwap(old, at) {
			return old != leaseClosed
		}
	}
}

// Read reports whether a MarkRead lease on the object is still valid. It is false before Head.
func (f *Fill) Read(now time.Time) bool { return f.head.s != nil && isValid(f.head.r.read.Load(), now) }

// Abandon rejects further readers, so that a following Break cannot cut a reader off. If the object has a reader
// already (a valid MarkRead lease), Abandon changes nothing and reports false.
func (f *Fill) Abandon(now time.Time) bool {
	old := f.head.r.read.Load()
	return !isValid(old, now) && f.head.r.read.CompareAndSwap(old, leaseClosed)
}

// Reach records that a reader of a Filling object needs no bytes before this offset.
func (o Object) Reach(offset int64) {
	offset = min(offset, o.Size())
	for old := o.Lead(); old < offset && !o.r.lead.CompareAndSwap(old, offset); {
		old = o.Lead()
	}
}

// Lead returns the highest offset that a reader has passed to Reach.
func (o Object) Lead() int64 { return o.r.lead.Load() }

// Pause asks the fetch of a Filling object to stop. The fetch stops only while it is more than SliceSize ahead of Lead,
// so no reader ever waits for a paused fetch. The pause lasts until Resume, or at most for LeaseTime.
func (o Object) Pause(now time.Time) { o.r.paused.Store(leaseAt(now)) }

// Resume ends a Pause, even one that another reader requested.
func (o Object) Resume() { o.r.paused.Store(noLease) }

// Paused reports whether Pause applies. It is false before Head.
func (f *Fill) Paused(now time.Time) bool {
	return f.head.s != nil && isValid(f.head.r.paused.Load(), now) && f.size-f.head.Lead() > SliceSize
}

// keepForReaders protects a completed slice's segment from eviction for LeaseTime, if the object has had readers.
func (f *Fill) keepForReaders(segment uint32) {
	if f.head.r.read.Load() > leaseClosed {
		f.w.s.kept[segment].Store(leaseAt(time.Now()))
	}
}

// inUse returns a function that reports whether a segment is pinned, or protected by keepForReaders. Eviction skips
// such segments when it lists candidates, because one long download may pin hundreds of the oldest segments.
func (s *Store) inUse(now time.Time) func(segment uint32) bool {
	var pins [][]atomic.Uint32
	for i := range s.processes {
		if s.processes[i].used.Load() != 0 {
			pins = append(pins, s.pinsOf(i))
		}
	}
	return func(segment uint32) bool {
		return isValid(s.kept[segment].Load(), now) ||
			slices.ContainsFunc(pins, func(p []atomic.Uint32) bool { return p[segment].Load() != 0 })
	}
}

// Segments returns the number of segments, the units that readers pin.
func (s *Store) Segments() int { return len(s.segments) }

// Segment returns the number of the pinned segment, which is below Store.Segments.
func (p Slice) Segment() int { return int(p.segment) }

// Segment returns the number of the pinned segment, which is below Store.Segments.
func (o Object) Segment() int { return int(o.segment) }

// Extend appends the bytes of next and releases it, if next directly follows p in memory. It reports whether it did.
func (p *Slice) Extend(next Slice) bool {
	if p.segment != next.segment || p.at+int64(p.size) != next.at {
		return false
	}
	p.size += next.size
	next.Release()
	return true
}

// InParts reports whether Fill.Partial stored the object.
func (o Object) InParts() bool { return o.inline == 0 && o.Size() > 0 }

// InOnePiece reports whether the whole body of a Whole object is in its first record, so that pinning the object pins
// all of it.
func (o Object) InOnePiece() bool { return o.Size() <= int64(o.inline) }

// Old returns the object that a refresh replaces. The caller releases it.
func (f *Fill) Old() Object {
	f.old.s.pinCount(f.old.lane, f.old.segment).Add(1)
	return f.old
}
