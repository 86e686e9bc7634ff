package l7

import (
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/l7/internal/cachestore"
	"github.com/cirque-lb/lb/l7/internal/httpcache"
)

// A successful request with an unsafe method invalidates stored responses (RFC 9111 section 4.4). The
// loop writes that into the store when the head of the response arrives, whether or not something is
// stored. cache_invalidate_nodes.go sends it to the other nodes.

// invalidationState is what a request knows about invalidations.
type invalidationState struct {
	done      bool   // the request has invalidated its own URL
	announced uint64 // the number that other nodes have to confirm for it; 0: none

	seen  uint64 // Store.InvalidatedAt when the request last began to wait for a fetch
	looks int    // how many different values of it the request has seen
}

// observe removes the stored responses that the response to the request makes unusable.
func (r *cacheReader) observe(res *Response) {
	x := r.x
	if r.result != cachePass || !httpcache.Invalidates(x.session.Request.Method, res.Status) {
		return
	}
	r.invalidateOwnURL()
	if res.Header.Has("location") || res.Header.Has("content-location") {
		r.invalidateLocations(res.Header)
	}
	if res.Header.Has("cache-group-invalidation") {
		for _, tag := range httpcache.AppendInvalidatedGroups(nil, string(r.appendURL(nil, "")), res.Header) {
			r.invalidate(cachestore.TagName([]byte(tag)))
		}
	}
}

// unanswered treats a complete request as successful if its exchange ends before the backend
// has responded. The backend may have executed it, although the client has left or got a 504.
func (r *cacheReader) unanswered() {

	if r.result == cachePass && httpcache.Invalidates(r.x.session.Request.Method, 200) {
		r.invalidateOwnURL()
	}
}

func (r *cacheReader) invalidateOwnURL() {
	if r.invalidation.done {
		return
	}
	r.invalidation.done = true
	if r.cache.edits {
		_ = r.edit() // the same phases have succeeded for the backend
	}
	r.invalidateTarget(r.target())
}

// invalidateLocations invalidates the URLs in Location and Content-Location. If filters edit requests, a
// backend may write the URL that it gets or the one that clients request, so both readings count.
func (r *cacheReader) invalidateLocations(h Header) {
	x, req := r.x, r.x.session.Request
	scheme := x.session.Scheme()
	targets := httpcache.AppendInvalidated(nil, scheme, req.HostOrLocal(), r.target(), h)
	if r.cache.edits {
		for _, target := range targets {
			q := api.CacheQuery{Listener: req.Listener, Client: req.Client, Method: "GET", Scheme: scheme, Host: req.HostOrLocal(), Target: target}
			if url := r.thread.inquire(&q).out.URL; url != "" {
				r.invalidate(cachestore.URLName([]byte(url)))
			}
		}
		targets = union(targets, httpcache.AppendInvalidated(nil, scheme, r.request.HostOrLocal(), r.target(), h))
	}
	l := r.thread.listenerOf(x.view.Snapshot, req.Listener)
	for _, target := range targets {
		if l != nil && l.config.Normalize {
			target = Normal(target)
		}
		r.invalidateTarget(target)
	}
}

func (r *cacheReader) invalidateTarget(target string) {
	r.key = r.appendURL(r.key[:0], target)
	r.invalidate(cachestore.URLName(r.key))
}

func (r *cacheReader) invalidate(name cachestore.Name) {
	store := r.cache.store
	store.Invalidate(name)
	if r.x.view.config.Cache.Share {
		r.invalidation.announced = store.Announce(name)
		r.thread.sender.schedule(r.thread, store)
	}
}

// awaitsInvalidation reports whether the response waits for other nodes and continues later.
func (r *cacheReader) awaitsInvalidation() bool {
	number, sender := r.invalidation.announced, &r.thread.sender
	if number == 0 || sender.confirmed() >= number {
		return false
	}
	r.invalidation.announced = 0
	x := r.x
	resume := x.suspend()
	sender.wait(number, func() { resume(x.proceed) })
	return true
}

// maxInvalidatedWaits is how many fetches of other requests are invalidated before a request stops waiting.
const maxInvalidatedWaits = 2

// waitsInVain reports whether invalidations keep removing the responses that the request waits for.
// Each fetch then serves only the request that caused it, so the others would take turns.
func (r *cacheReader) waitsInVain() bool {
	s := &r.invalidation
	if at := r.cache.store.InvalidatedAt(r.key); s.looks == 0 || at != s.seen {
		s.seen = at
		s.looks++
	}
	return s.looks > maxInvalidatedWaits && r.ownFetch() == nil
}
