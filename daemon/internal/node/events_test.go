package node

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cirque-lb/lb/internal/terms"
)

func testEvent(n int) terms.Event { return terms.Event{Kind: "test", Detail: fmt.Sprint(n)} }

// numbers verifies that a ring has exactly the events from first to last.
func numbers(t *testing.T, r *ring, first, last int) {
	t.Helper()
	got, _ := r.after(0)
	if len(got) != last-first+1 {
		t.Fatalf("%d events, want %d to %d", len(got), first, last)
	}
	for i, e := range got {
		if int(e.Seq) != first+i || e.Detail != fmt.Sprint(first+i) {
			t.Errorf("event %d is number %d and says %q", first+i, e.Seq, e.Detail)
		}
	}
}

func TestEventsOutliveTheSupervisor(t *testing.T) {
	path := filepath.Join(t.TempDir(), "events")
	n := 0
	for _, more := range []int{0, 3, ringSize, 2*ringSize + 5, 1} {
		var r ring
		if err := r.keepIn(path); err != nil {
			t.Fatal(err)
		}
		for range more {
			n++
			r.add(testEvent(n))
		}
		numbers(t, &r, max(1, n-ringSize+1), n)
		text, err := os.ReadFile(path)
		if err != nil || len(text) > 3*ringSize*200 {
			t.Fatalf("the file has %d bytes (%v)", len(text), err)
		}
		// The process ends without closing the file.
	}
}

// The numbers continue however short the file is, and no event is invented.
func TestATruncatedEventFileIsLoaded(t *testing.T) {
	path := filepath.Join(t.TempDir(), "events")
	var r ring
	if err := r.keepIn(path); err != nil {
		t.Fatal(err)
	}
	for i := range 4 {
		r.add(testEvent(i + 1))
	}
	r.close()
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for n := range len(whole) + 1 {
		if err := os.WriteFile(path, whole[:n], 0o600); err != nil {
			t.Fatal(err)
		}
		var r ring
		if err := r.keepIn(path); err != nil {
			t.Fatal(err)
		}
		kept, _ := r.after(0)
		r.add(testEvent(len(kept) + 1))
		numbers(t, &r, 1, len(kept)+1)
		r.close()
	}
}

func TestEventsStayInMemoryIfTheyCannotBeSaved(t *testing.T) {
	var r ring
	if err := r.keepIn(filepath.Join(t.TempDir(), "nowhere", "events")); err == nil {
		t.Error("no error for a directory that is not there")
	}
	for i := range 3 {
		r.add(testEvent(i + 1))
	}
	numbers(t, &r, 1, 3)

	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip(err)
	}
	r.file = full
	r.add(testEvent(4))
	numbers(t, &r, 1, 4)
	if !r.torn {
		t.Error("a line that was not written counts as whole")
	}
	r.close()
}

func TestTheRingDropsTheOldestEvents(t *testing.T) {
	var r ring
	for i := range ringSize + 10 {
		r.add(terms.Event{Subject: fmt.Sprint(i)})
	}
	all, more := r.after(0)
	if len(all) != ringSize || all[0].Seq != 11 || all[ringSize-1].Seq != ringSize+10 {
		t.Fatalf("%d events, first %d, want %d from 11", len(all), all[0].Seq, ringSize)
	}
	if rest, _ := r.after(ringSize + 8); len(rest) != 2 {
		t.Errorf("%d events after the last but two, want 2", len(rest))
	}
	r.add(terms.Event{})
	select {
	case <-more:
	default:
		t.Error("the next event did not close the channel")
	}
}

func TestEpochsDisplaceNoOtherEvents(t *testing.T) {
	var r ring
	r.add(terms.Event{Kind: "problem.start"})
	for range 3 * ringSize {
		r.add(terms.Event{Kind: "epoch.received"})
	}
	if all, _ := r.after(0); len(all) != ringSize || all[0].Kind != "problem.start" || all[ringSize-1].Seq != 3*ringSize+1 {
		t.Errorf("%d events, of which the first is %+v", len(all), all[0])
	}
}
