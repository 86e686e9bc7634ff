package cachestore

import (
	"testing"
	"time"
)

func TestAPurgeRemovesTheObjectsOfItsScope(t *testing.T) {
	const other = "http://b.example:8080/other"
	for _, c := range []struct {
		purge       Purge
		page, other State
	}{
		{Purge{Scope: ScopeTag, Text: "red"}, Missing, Whole},
		{Purge{Scope: ScopeTag, Text: "blue"}, Missing, Missing},
		{Purge{Scope: ScopeTag, Text: "re"}, Whole, Whole},
		{Purge{Scope: ScopeURL, Text: page}, Missing, Whole},
		{Purge{Scope: ScopeURL, Text: page + "?"}, Whole, Whole},
		{Purge{Scope: ScopePrefix, Text: "https://a.example/p"}, Missing, Whole},
		{Purge{Scope: ScopePrefix, Text: "http"}, Missing, Missing},
		{Purge{Scope: ScopeHost, Text: "a.example"}, Missing, Whole},
		{Purge{Scope: ScopeHost, Text: "b.example:8080"}, Whole, Missing},
		{Purge{Scope: ScopeHost, Text: "b.example"}, Whole, Whole},
		{Purge{Scope: ScopeAll}, Missing, Missing},
		{Purge{Scope: ScopeAll, Soft: true}, Whole, Whole},
	} {
		memory := newMemory(t, MinSize)
		s, sibling := open(t, memory), open(t, memory)
		w := s.NewWriter()
		red, blue := s.Tag([]byte("red")), s.Tag([]byte("blue"))
		late := time.Now().Add(time.Hour)
		put(t, w, page+"\x00variant", nil, Meta{Expires: late, Tags: []uint64{red, blue}})
		put(t, w, other, nil, Meta{Expires: late, Tags: []uint64{blue}})
		if _, err := sibling.Purge(t.Context(), c.purge); err != nil {
			t.Fatal(err)
		}
		for key, want := range map[string]State{page + "\x00variant": c.page, other: c.other} {
			o, state := s.Find([]byte(key), time.Now())
			if state != want {
				t.Errorf("%+v: %q is %v, want %v", c.purge, key, state, want)
			}
			if state == Whole && o.Expires().Before(late) != c.purge.Soft {
				t.Errorf("%+v: %q expires at %v", c.purge, key, o.Expires())
			}
			o.Release()
		}
		w.Close()
	}
}

func TestAPurgeRemovesTheResponseOfAFetchUnderWay(t *testing.T) {
	s := open(t, newMemory(t, MinSize))
	w := s.NewWriter()
	defer w.Close()
	f, _ := w.Begin([]byte(page), time.Now())
	if _, err := s.Purge(t.Context(), Purge{Scope: ScopeAll}); err != nil {
		t.Fatal(err)
	}
	if err := f.Head(nil, Meta{Length: 0}); err != nil || !f.End() {
		t.Fatal(err)
	}
	if _, state := s.Find([]byte(page), time.Now()); state != Missing {
		t.Errorf("the response from before the purge is %v, want missing", state)
	}
	put(t, w, page, nil, Meta{})
	wantStored(t, s, page, nil)
}

func TestThousandsOfPurgesDoNotOverwriteUnreadOnes(t *testing.T) {
	s := open(t, newMemory(t, MinSize))
	w := s.NewWriter()
	defer w.Close()
	put(t, w, page, nil, Meta{})
	for range 2 * maxUnswept {
		if _, err := s.Purge(t.Context(), Purge{Scope: ScopeTag, Text: "red"}); err != nil {
			t.Fatal(err)
		}
	}
	wantStored(t, s, page, nil)
	deadline := time.Now().Add(5 * time.Second)
	for last, finished := s.Purges(); finished != last; last, finished = s.Purges() {
		if time.Now().After(deadline) {
			t.Fatalf("%d of %d purges are finished", finished, last)
		}
		time.Sleep(time.Millisecond)
	}
}

// A request finds a stale object, and the purge arrives before its refresh begins. The refresh fails,
// so it keeps the body.
func TestARefreshDoesNotBringAPurgedObjectBack(t *testing.T) {
	s := open(t, newMemory(t, MinSize))
	w := s.NewWriter()
	defer w.Close()
	put(t, w, page, nil, Meta{})
	o, _ := s.Find([]byte(page), time.Now())
	if _, err := s.Purge(t.Context(), Purge{Scope: ScopeAll}); err != nil {
		t.Fatal(err)
	}
	kept, _ := w.Refresh(o, time.Now()).Keep(nil, Meta{})
	kept.Release()
	o, state := s.Find([]byte(page), time.Now())
	o.Release()
	if state != Missing {
		t.Errorf("the purged object is %v, want missing", state)
	}
}
