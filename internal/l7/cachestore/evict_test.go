package cachestore

import (
	"testing"
	"time"
)

// The steps of index.go, in the sequence in which a reader loses the race: the segment is
// reused between R1 and R2.
func TestAReaderNoticesThatTheSegmentWasReused(t *testing.T) {
	s, err := attach(newMemory(t, MinSize))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	s.maintain()
	w := s.NewWriter()
	put(t, w, page, []byte("old"), Meta{Length: 3})
	o, _ := s.Find([]byte(page), time.Now())
	place, segment := s.placeOf(o), o.segment
	o.Release()
	w.Close()

	seen := entry(place.Load()) // R1
	place.Store(uint64(seen.withHits(0)))
	s.evict(segment) // M1
	if !s.free(segment) {
		t.Fatal("a segment without readers is not free")
	}
	if _, _, changed := s.pin(0, place, seen); !changed { // R2, R3
		t.Error("the reader reads a segment that is used again")
	}

	// In the other sequence the reader is first, and the segment waits for it.
	put(t, w, page, []byte("new"), Meta{Length: 3})
	o, _ = s.Find([]byte(page), time.Now())
	w.Close()
	s.evict(o.segment)
	if s.free(o.segment) {
		t.Error("a segment is free while a reader has it pinned")
	}
	o.Release()
	if !s.free(o.segment) {
		t.Error("a segment is not free after its last reader")
	}
}
