package cachestore

import (
	"testing"
	"time"
)

func TestThePinsOfAThreadKeepASegmentUntilItsProcessEnds(t *testing.T) {
	f := newMemory(t, MinSize)
	other, err := attach(f)
	if err != nil {
		t.Fatal(err)
	}
	s, err := attach(f)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	s.addLanes(4)
	other.maintain()
	put(t, other.NewWriter(), "a", bodyOf("a", 100), Meta{Length: 100})

	o, _ := s.FindFor(3, []byte("a"), time.Now())
	part, _ := o.Body(0)
	o.Release()
	s.releaseDeadEntries()
	other.releaseDeadEntries()
	if own, first := s.pinCount(3, o.segment).Load(), s.pinCount(0, o.segment).Load(); own != 1 || first != 0 || !other.pinned(o.segment) {
		t.Fatalf("the thread has %d pins and the first one %d", own, first)
	}
	part.Release()
	if other.pinned(o.segment) {
		t.Fatal("a released segment is pinned")
	}

	s.FindFor(2, []byte("a"), time.Now())
	if err := s.unmap(); err != nil { // as after a kill
		t.Fatal(err)
	}
	eventually(t, "the pins of an ended process are void", func() bool { other.releaseDeadEntries(); return !other.pinned(o.segment) })
}
