package cache

import (
	"slices"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/l7"
)

// flight has the requests of one thread that wait for the fetch of a key, or read the
// body while it arrives. One fetch serves all of them, as in a singleflight.Group. It may run
// on this thread, on another one, or in another process.
type flight struct {
	thread  *thread
	store   *cachestore.Store
	key     string // points into text
	text    []byte
	Fetch   *fetch // on this thread; nil if it runs elsewhere
	fetches int    // that refer to the flight
	Readers []*Reader
	current []*Reader // copy of readers while they are called

	follower  *cachestore.Follower // of a fetch on another thread
	posted    atomic.Bool          // a call of reported is queued on this thread's loop
	advanced  bool                 // the follower reported progress, so the fetch may have ended
	timer     loop.Timer           // looks at the fetch of another process
	renewal   loop.Timer           // of the leases of the readers, see signalFetch
	recheck   loop.Timer           // see cacheRecheck
	seen      cachestore.Progress  // at the last look
	scheduled bool
	running   bool // RunLater is
	removed   bool // from the Flights of its thread
	followed  bool // late calls of reported may arrive, so the flight is not reused
}

func (w *flight) Reset() {
	*w = flight{text: w.text[:0], Readers: w.Readers[:0], current: w.current[:0]}
}

// cachePoll is how often a thread looks at the fetch of another process.
const cachePoll = 2 * time.Millisecond

// cacheRecheck is how often readers are called without progress. A key can have several fetches: one
// that is invalidated or not stored continues while the next one runs. A flight observes only one of
// them, which may not be the one that a reader needs.
const cacheRecheck = 100 * time.Millisecond

// flightOf finds the flight of a key, or makes one.
func (t *thread) flightOf(s *cachestore.Store, key []byte) *flight {
	if w := t.Flights[string(key)]; w != nil {
		return w
	}
	if t.Flights == nil {
		t.Flights = map[string]*flight{}
	}
	w := t.unused.Get()
	w.thread, w.store, w.text = t, s, append(w.text, key...)
	w.key = unsafe.String(unsafe.SliceData(w.text), len(w.text))
	t.Flights[w.key] = w
	return w
}

// wait makes the request wait for the fetch of its key, for at most timeout.request.
func (r *Reader) wait() bool {
	r.waited = true
	r.waitFor(r.key)
	return true
}

// waitFor makes the request look its response up again after each progress of a key.
func (r *Reader) waitFor(key []byte) {
	x := r.x
	r.join(key)
	if x.Upstream == nil || !x.Timer.Armed() {
		x.Await(r.longestWait())
	}
}

// join makes the flight of a key call the reader after each progress.
func (r *Reader) join(key []byte) {
	w := r.thread.flightOf(r.cache.Store, key)
	if (w.Fetch == nil || w.Fetch != r.ownFetch()) && !w.recheck.Armed() {
		w.thread.Loop.Set(&w.recheck, cacheRecheck, w)
	}
	if r.flight == w {
		return
	}
	if r.flight != nil {
		r.flight.leave(r)
	}
	r.flight = w
	w.Readers = append(w.Readers, r)
	if !r.Body.active {
		w.thread.Counts.Waiting.Add(1)
	}
	if w.Fetch == nil && w.follower == nil && !w.timer.Armed() {
		w.follow()
	}
}

// follow makes the fetch of another thread or process report its progress.
func (w *flight) follow() {
	if w.follower != nil {
		w.follower.Leave()
	}
	w.advanced = false
	w.followed = true
	w.follower = w.store.Follow(w.text, func() {
		if !w.posted.Swap(true) {
			w.thread.Loop.Post(w.reported)
		}
	})
	if w.follower == nil {
		w.thread.Loop.Set(&w.timer, cachePoll, w)
	}
	w.progress() // the fetch may have progressed before Follow
}

// reported is called after progress on another thread.
func (w *flight) reported() {
	w.posted.Store(false)
	w.advanced = true
	w.progress()
}

// Expired looks at the fetch of another process. Up to thousands of readers wait for it, so it calls
// them only after progress.
func (w *flight) Expired(timer *loop.Timer) {
	switch timer {
	case &w.renewal:
		for _, r := range w.Readers {
			r.signalFetch()
		}
		return
	case &w.recheck:
		w.thread.Loop.Set(&w.recheck, cacheRecheck, w)
		w.progress()
		return
	}
	if len(w.Readers) == 0 || w.Fetch != nil {
		return
	}
	last := w.seen
	if w.seen = w.store.Progress([]byte(w.key), w.thread.Loop.Time()); w.seen == last && last.Running() {
		w.thread.Loop.Set(&w.timer, cachePoll, w)
		return
	}
	w.follow()
}

// progress calls the readers later in this turn of the loop.
func (w *flight) progress() {
	if !w.scheduled && len(w.Readers) > 0 {
		w.scheduled = true
		w.thread.Loop.Later(w)
	}
}

// RunLater calls the readers after progress.
func (w *flight) RunLater() {
	w.scheduled, w.running = false, true
	w.current = append(w.current[:0], w.Readers...)
	for i, r := range w.current {
		w.current[i] = nil
		if r.flight == w {
			r.proceed()
		}
	}
	w.running = false
	if w.removed {
		w.reuse()
		return
	}
	// The fetch may have ended, and the readers that are left wait for the next one.
	if len(w.Readers) > 0 && w.Fetch == nil && (w.advanced || w.follower == nil && !w.timer.Armed()) {
		w.follow()
	}
}

// leave ends the calls to a reader.
func (w *flight) leave(r *Reader) {
	r.flight = nil
	if !r.Body.active {
		w.thread.Counts.Waiting.Add(-1)
	}
	if i := slices.Index(w.Readers, r); i >= 0 {
		last := len(w.Readers) - 1
		w.Readers[i], w.Readers[last] = w.Readers[last], nil
		w.Readers = w.Readers[:last]
	}
	w.removeIfUnused()
}

// removeIfUnused removes a flight that has neither readers nor a fetch.
func (w *flight) removeIfUnused() {
	if len(w.Readers) > 0 {
		return
	}
	if w.follower != nil {
		w.follower.Leave()
		w.follower = nil
	}
	w.thread.Loop.Stop(&w.timer)
	w.thread.Loop.Stop(&w.renewal)
	w.thread.Loop.Stop(&w.recheck)
	if w.Fetch == nil && w.thread.Flights[w.key] == w {
		delete(w.thread.Flights, w.key)
		w.removed = true
	}
	w.reuse()
}

// reuse returns a removed flight to the thread if nothing refers to it.
func (w *flight) reuse() {
	if w.removed && !w.running && !w.scheduled && !w.followed && w.fetches == 0 {
		w.thread.unused.Put(w)
	}
}

// attach makes a fetch of this thread the one whose progress the flight reports.
func (w *flight) attach(f *fetch) {
	w.Fetch, f.flight = f, w
	w.fetches++
	if w.follower != nil {
		w.follower.Leave()
		w.follower = nil
	}
	w.thread.Loop.Stop(&w.timer)
}

// detach removes a fetch from the flight. The readers look the key up once more.
func (w *flight) detach(f *fetch) {
	if w.Fetch == f {
		w.Fetch = nil
	}
	f.flight = nil
	w.fetches--
	w.progress()
	w.removeIfUnused()
}

// TimedOut ends a request whose fetch brought no response in time. It gets the stale response if
// the rules allow it.
func (r *Reader) TimedOut() {
	if r.reportsWork() {
		return
	}
	now := r.thread.Loop.Time()
	preloading := r.Body.preloading
	r.letGo()
	o, state := r.find(now)
	if !preloading && isStored(state) && r.load(o) && r.stored.UseOnError(now) {
		r.failures++
		r.given, r.isGiven = o, true
		r.proceed()
		return
	}
	o.Release()
	r.failWith(&l7.Error{Status: 504, Source: l7.FromUpstream, Reason: lb.UpstreamTimeout, Sent: true})
}
