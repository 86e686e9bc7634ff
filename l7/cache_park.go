package l7

import (
	"time"

	"github.com/cirque-lb/lb/l7/cachestore"
)

// A client that reads a stored body slowly pins a segment of the store, 2 MiB. If the store
// runs out of free segments, the objects of clients that have read nothing for slowRead are
// released. They are looked up again when the client continues, see cache_resume.go.

const (
	slowRead = 5 * time.Second
	// parkEvery is how often a thread looks for such clients.
	parkEvery = time.Second
)

// parkSlowReaders releases the objects of clients that have read nothing for some time.
func (t *thread) parkSlowReaders(silence time.Duration) {
	now := t.loop.Now()
	if now-t.cache.parked < parkEvery {
		return
	}
	t.cache.parked = now
	for _, x := range t.active {
		if r := x.cache; r != nil && r.body.active && r.body.paused && r.body.parked == 0 && r.flight == nil && now-r.body.since >= silence {
			r.park()
		}
	}
}

// park releases the object. send looks it up again.
func (r *cacheReader) park() {
	b, o := &r.body, r.body.object
	r.adoptKey(o)
	b.parked, b.object = o.Version(), cachestore.Object{}
	b.releaseHeld()
	o.Release()
}
