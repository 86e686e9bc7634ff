package cache

import (
	"errors"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// append stores a piece of the body. If the store is full, it buffers the rest in f.pending and pauses the backend.
func (f *fetch) append(p []byte, end bool) {
	l := f.thread.Loop
	f.size += int64(len(p))
	f.bodyEnded = end
	if len(f.pending) == 0 {
		var ok bool
		p, ok = f.write(p)
		if !ok {
			return
		}
		f.fullSince = l.Now()
	}
	if len(p) > 0 {
		f.pending = l.Append(f.pending, p)
	}
	f.flight.progress()
	if !f.pauseForStore() && end {
		f.complete()
	}
}

// write stores as much of p as fits into free memory, and returns the rest. ok is false if an error has ended the
// fetch.
//
// The store may evict a slice as soon as it is complete. So write lets the request that caused the fetch pin each slice
// before it starts on the next.
func (f *fetch) write(p []byte) (rest []byte, ok bool) {
	for len(p) > 0 {
		space, err := f.fill.Space()
		if errors.Is(err, cachestore.ErrFull) {
			break
		}
		if err != nil {
			f.breakOff()
			return nil, false
		}
		n := copy(space, p)
		f.fill.Advance(n)
		if r := f.requester(); r != nil && r.Body.active {
			r.holdMore()
		}
		p = p[n:]
	}
	return p, true
}

// pauseForStore stops reading from the backend for storeTick if the store is full, or if a reader has asked for a
// pause or may have stalled. It reports whether it paused.
//
// A reader in another worker can ask at any moment, but the pause must take effect only here. Anywhere else, no timer
// would be set to end it.
func (f *fetch) pauseForStore() bool {
	l := f.thread.Loop
	f.waitsForStore = len(f.pending) > 0 || !f.bodyEnded && (f.fill.Paused(l.Time()) || f.awaitsReader())
	if f.waitsForStore {
		l.Set(&f.timer, storeTick, f)
	}
	return f.waitsForStore
}

// Expired handles the timers of the fetch.
func (f *fetch) Expired(timer *loop.Timer) {
	switch {
	case timer == &f.reviewer:
		f.review()
	case f.owner.silent:
		f.ownerIsLate()
	case f.fill != nil:
		f.storePending()
	}
}

// storePending tries to continue storing a body after a pause; see pauseForStore.
func (f *fetch) storePending() {
	l := f.thread.Loop
	rest, ok := f.write(f.pending)
	if !ok {
		return
	}
	if len(rest) < len(f.pending) {
		f.pending, f.fullSince = append(f.pending[:0], rest...), l.Now()
		f.flight.progress()
	}
	switch waited := l.Now() - f.fullSince; {
	case len(f.pending) > 0 && (waited > sharedStoreWait || waited > storeWait && !f.fill.Read(l.Time())):
		f.stopStoring()
	case f.pauseForStore():
	case f.bodyEnded:
		f.complete()
		if f.x == nil {
			f.close()
		}
	default:
		f.resume()
	}
}

// breakOff abandons a body that cannot be stored. Its readers then try to get the rest elsewhere; see resume.go.
func (f *fetch) breakOff() {
	f.fill.Break()
	f.fill, f.pending = nil, f.pending[:0]
	f.flight.progress()
	if f.x == nil {
		f.close()
		return
	}
	f.cancel()
}

// complete ends the body. If a body of unknown length has outgrown the limit, only its current readers get it.
func (f *fetch) complete() {
	f.fill.End()
	f.fill = nil
	if f.size > f.cache.limit {
		now := f.thread.Loop.Time()
		f.cache.Forget(f.thread, f.key, f.version, now.Add(uncacheableFor), httpcache.TooLarge)
	}
	f.flight.progress()
}
