package cachestore

import (
	"encoding/binary"
	"math/bits"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/cachedisk"
	"github.com/cirque-lb/lb/internal/siphash"
)

// A record's mark is the time up to which it has been checked for invalidations. The mark of a copy on disk never
// advances. The memory's invalidation table forgets old entries by treating everything older as invalid, so it would
// eventually invalidate all copies.
//
// Copies are therefore compared with a second table, which each disk stores in its header. This table fills more
// slowly. It gets only invalidations of tags, and of URLs that appear in a Bloom filter of the copies.
//
// No invalidation is lost while a copy is being made. The maintenance sets a URL's bits in the filter before it checks
// the object, and an invalidation reads the bits after it has swapped the clock. So either the check fails, or the
// invalidation finds the bits.

const (
	diskSinceBuckets = 1 << 14
	diskSinceSize    = diskSinceBuckets * int64(unsafe.Sizeof(sinceBucket{})) // 1 MiB
	diskSincePlace   = ordersPlace + ringSize*orderSize
	diskSincePages   = diskSinceSize / pageSize
	bucketsPerPage   = diskSinceBuckets / diskSincePages
)

// label shortens a URL's hash to 32 bits. The disk stores this label with each record, so that the Bloom filter can be
// rebuilt after a restart. The result is never 0, because 0 marks the later slices of a body.
func label(place uint64) uint32 { return uint32(place>>16) | 1 }

// filterWords holds one word from each of the two generations of the Bloom filter, see ageFilter.
type filterWords [2]atomic.Uint64

// filterBits returns the words of the Bloom filter for a label, and four bits in them.
func (s *Store) filterBits(label uint32) (*filterWords, uint64) {
	h := uint64(label) * 0x9e3779b97f4a7c15
	return &s.copiedURLs[uint64(label>>1)%uint64(len(s.copiedURLs))], 1<<(h>>58) | 1<<(h>>52&63) | 1<<(h>>46&63) | 1<<(h>>40&63)
}

// noteCopy adds a label to the filter.
func (s *Store) noteCopy(label uint32) {
	if label != 0 {
		words, mask := s.filterBits(label)
		words[s.header.generation.Load()%2].Or(mask)
	}
}

// ageFilter clears the older generation of the Bloom filter once the disks no longer hold any of that generation's
// records. It waits until each disk has been overwritten twice, because a killed process can skip a segment. The caller
// holds lockMaintenance.
func (s *Store) ageFilter() {
	for _, d := range s.disks {
		if d.shared.file.Load() == 0 || d.shared.sequence.Load() < d.shared.aged.Load()+2*d.Segments() {
			return
		}
	}
	for _, d := range s.disks {
		d.shared.aged.Store(d.shared.sequence.Load())
	}
	next := s.header.generation.Load() + 1
	for i := range s.copiedURLs {
		s.copiedURLs[i][next%2].Store(0)
	}
	s.header.generation.Store(next)
}

func (s *Store) labelOf(key []byte) uint32 {
	if len(urlOf(key)) == 0 {
		return 0
	}
	return label(s.place(URLName(key)))
}

// mayHaveCopy reports whether a disk may hold a record for a URL. The argument is the URL's hash from Store.place.
func (s *Store) mayHaveCopy(place uint64) bool {
	for _, d := range s.disks {
		if d.shared.file.Load() == 0 {
			// Assume that there is a copy, because this disk's records have not been added to the Bloom filter yet.
			return true
		}
	}
	words, mask := s.filterBits(label(place))
	return words[0].Load()&mask == mask || words[1].Load()&mask == mask
}

func (s *Store) invalidateOnDisks(n Name, place, since uint64) {
	if !s.HasDisks() || !n.isTag() && !s.mayHaveCopy(place) {
		return
	}
	s.diskSince.bucket(place).raise(place, since)
	page := place % diskSinceBuckets / uint64(bucketsPerPage)
	for _, d := range s.disks {
		d.shared.dirty[page/64].Or(1 << (page % 64))
	}
	raiseWord(&s.header.diskClock, since)
}

// diskMark returns the mark (the time of the last invalidation check) to store with o's copy on disk. It is capped at
// the latest time in the disks' invalidation table, because a new shared memory area starts its clock at that time.
func (s *Store) diskMark(o Object) uint64 { return min(o.r.mark.Load(), s.header.diskClock.Load()) }

// pageSet has one bit for each page of the disks' invalidation table.
type pageSet [diskSincePages / 64]atomic.Uint64

func (p *pageSet) fill() {
	for i := range p {
		p[i].Store(^uint64(0))
	}
}

func (p *pageSet) empty() bool {
	for i := range p {
		if p[i].Load() != 0 {
			return false
		}
	}
	return true
}

// writeInvalidations writes the changed pages of the table, and reports whether the disk now has them all. A lock keeps
// other processes from overwriting a page with an older version.
func (d *disk) writeInvalidations() bool {
	lock := lockDiskTables + int(d.number)
	if !d.awaitLock(lock) {
		return false
	}
	defer d.s.use(func() { d.s.unlock(lock) })
	var pages []cachedisk.Part
	d.s.use(func() { pages = d.takeDirty() })
	if len(pages) > 0 && d.WriteHeaderParts(pages) != nil {
		d.s.use(d.shared.dirty.fill)
		return false
	}
	return true
}

// awaitLock takes a lock. It reports false if another process holds the lock for longer than recordWait.
func (d *disk) awaitLock(lock int) (locked bool) {
	for end := time.Now().Add(recordWait); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if !d.s.use(func() { locked = d.s.lock(lock) }) || locked {
			break
		}
	}
	return locked
}

// takeDirty returns copies of the pages that the disk lacks.
func (d *disk) takeDirty() (pages []cachedisk.Part) {
	for i := range d.shared.dirty {
		for set := d.shared.dirty[i].Swap(0); set != 0; set &= set - 1 {
			page := int64(i*64 + bits.TrailingZeros64(set))
			data := make([]byte, 0, pageSize)
			for n := range bucketsPerPage {
				b := &d.s.diskSince[page*bucketsPerPage+n]
				for e := range b.entries {
					data = binary.NativeEndian.AppendUint64(data, b.entries[e].Load())
				}
				data = binary.NativeEndian.AppendUint64(data, b.floor.Load())
			}
			pages = append(pages, cachedisk.Part{Data: data, Offset: diskSincePlace + page*pageSize})
		}
	}
	return pages
}

func (t sinceTable) bytes() []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(&t[0])), len(t)*int(unsafe.Sizeof(t[0])))
}

// merge adds the times of another table of the same size.
func (t sinceTable) merge(other sinceTable) {
	for i := range t {
		raiseWord(&t[i].floor, other[i].floor.Load())
		for j := range other[i].entries {
			if e := other[i].entries[j].Load(); e != 0 {
				t[i].raise(e, e&timeMask)
			}
		}
	}
}

// last returns the latest time in the table.
func (t sinceTable) last() (since uint64) {
	for i := range t {
		since = max(since, t[i].floor.Load())
		for j := range t[i].entries {
			since = max(since, t[i].entries[j].Load()&timeMask)
		}
	}
	return since
}

// inheritInvalidations loads into a new shared memory area the invalidation tables of all disks that have this seed.
func (s *Store) inheritInvalidations(all []*inherited, seed siphash.Key) error {
	merged := make(sinceTable, diskSinceBuckets)
	for _, in := range all {
		if in != nil && in.seed == seed {
			merged.merge(in.since)
		}
	}
	_, err := s.file.WriteAt(merged.bytes(), s.parts.diskSince)
	last := binary.NativeEndian.AppendUint64(nil, merged.last())
	for _, word := range []uintptr{unsafe.Offsetof(header{}.invalidClock), unsafe.Offsetof(header{}.diskClock)} {
		if err == nil {
			_, err = s.file.WriteAt(last, int64(word))
		}
	}
	return err
}
