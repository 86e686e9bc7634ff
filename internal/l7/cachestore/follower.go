package cachestore

import (
	"sync"
	"time"
)

// fetches are the fetches of this process, by the hash of their key. Requests that wait or read
// along are notified. Requests of other processes look at the object by a timer instead.
type fetches struct {
	mu     sync.Mutex // also guards Fill.followers; held for a few instructions
	byHash map[uint64]*Fill
}

// Follower waits for the progress of a fetch.
type Follower struct {
	fill    *Fill
	changed func()
}

// Follow calls changed after each progress of the fetch of a key: the head, more bytes and the
// end. It is called on the goroutine of the fetch, so it only posts to a loop and does not call
// the store. Follow returns nil if this process does not fetch the key. In each case the caller
// calls Find afterwards, to see the progress of the time before.
func (s *Store) Follow(key []byte, changed func()) *Follower {
	t := &s.fetches
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.byHash[s.header.seed.Sum(key)]
	if f == nil {
		return nil
	}
	l := &Follower{fill: f, changed: changed}
	if f.followers == nil {
		f.followers = map[*Follower]struct{}{}
	}
	f.followers[l] = struct{}{}
	f.following.Store(true)
	return l
}

// Progress is how far the fetch of a key is. Two equal values mean that a fetch that runs has made no
// progress.
type Progress struct {
	state   State
	version uint64
	size    int64
	invalid uint64 // see InvalidatedAt
}

// Running reports whether a process fetches the key.
func (p Progress) Running() bool { return p.state == Fetching || p.state == Filling }

// State returns the state of the key.
func (p Progress) State() State { return p.state }

// Progress looks at the fetch of a key by another process, whose progress Follow does not report.
func (s *Store) Progress(key []byte, now time.Time) Progress {
	o, state := s.find(0, key, now, false)
	if o.s == nil {
		return Progress{state: state, invalid: s.InvalidatedAt(key)}
	}
	defer o.Release()
	return Progress{state, o.Version(), o.Size(), s.InvalidatedAt(key)}
}

// Leave ends the notifications. One that has begun may still arrive.
func (l *Follower) Leave() {
	t := &l.fill.w.s.fetches
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(l.fill.followers, l)
}

func (t *fetches) add(f *Fill) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byHash == nil {
		t.byHash = map[uint64]*Fill{}
	}
	t.byHash[f.hash] = f
}

// remove ends the following of a fetch. A later fetch of the same key stays.
func (t *fetches) remove(f *Fill) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byHash[f.hash] == f {
		delete(t.byHash, f.hash)
	}
}

func (f *Fill) notify() {
	if !f.following.Load() {
		return
	}
	t := &f.w.s.fetches
	t.mu.Lock()
	defer t.mu.Unlock()
	for l := range f.followers {
		l.changed()
	}
}
