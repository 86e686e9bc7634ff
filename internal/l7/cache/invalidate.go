package cache

import (
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// A successful request with an unsafe method invalidates stored responses (RFC 9111 section 4.4). When the response
// head arrives, the event loop records the invalidation in the store, even if nothing is stored for the URL.
// invalidate_nodes.go sends the invalidation to the other nodes.

// invalidationState is what a request knows about invalidations.
type invalidationState struct {
	done      bool   // the request has invalidated its own URL
	announced uint64 // sequence number that other nodes must confirm, or 0

	seen  uint64 // Store.InvalidatedAt when the request last began to wait for a fetch
	looks int    // how many different values `seen` has had
}

// Observe inspects the backend's response to this request, and removes any stored responses that it invalidates.
func (r *Reader) Observe(res *l7.Response) {
	x := r.x
	if r.result != telemetry.CachePass || !httpcache.Invalidates(x.Session.Request.Method, res.Status) {
		return
	}
	r.invalidateOwnURLs()
	if res.Header.Has("location") || res.Header.Has("content-location") {
		r.invalidateLocations(res.Header)
	}
	if res.Header.Has("cache-group-invalidation") {
		for _, tag := range httpcache.AppendInvalidatedGroups(nil, string(r.appendURL(nil, "")), res.Header) {
			r.invalidate(cachestore.TagName([]byte(tag)))
		}
	}
}

// Unanswered handles a complete request whose exchange ended before the backend responded. It invalidates the request's
// URLs as if the request had succeeded. The backend may have executed it, even though the client has left or got a 504.
func (r *Reader) Unanswered() {

	if r.result == telemetry.CachePass && httpcache.Invalidates(r.x.Session.Request.Method, 200) {
		r.invalidateOwnURLs()
	}
}

// invalidateOwnURLs invalidates the URLs that the request names: its target and its Destination.
func (r *Reader) invalidateOwnURLs() {
	if r.invalidation.done {
		return
	}
	r.invalidation.done = true
	if r.cache.edits {
		_ = r.edit() // cannot fail: the same phases have already succeeded for the backend request
	}
	r.invalidateTarget(r.target())
	req := r.x.Session.Request
	for _, target := range httpcache.Destination(req.Target, req.Header) {
		r.invalidateRouted(target)
	}
	// Also invalidate the destination directly. invalidateRouted has no request headers, so it may pick the wrong
	// route.
	for _, target := range httpcache.Destination(r.target(), r.request.Header) {
		r.invalidateTarget(target)
	}
}

// invalidateRouted routes target as if the client had requested it, and invalidates the URL that the backend would get.
func (r *Reader) invalidateRouted(target string) {
	req := r.x.Session.Request
	q := api.CacheQuery{
		Listener: req.Listener, Client: req.Client, Method: "GET", Scheme: r.x.Session.Scheme(), Host: req.HostOrLocal(), Target: target,
	}
	if url := r.thread.inquire(&q).out.URL; url != "" {
		r.invalidate(cachestore.URLName([]byte(url)))
	}
}

// invalidateLocations invalidates the URLs in Location and Content-Location. If filters rewrite requests, these fields
// may hold either the public URL or the rewritten one, so both interpretations are invalidated.
func (r *Reader) invalidateLocations(h l7.Header) {
	x, req := r.x, r.x.Session.Request
	scheme := x.Session.Scheme()
	targets := httpcache.AppendInvalidated(nil, scheme, req.HostOrLocal(), r.target(), h)
	if r.cache.edits {
		for _, target := range targets {
			r.invalidateRouted(target)
		}
		targets = httpfield.Union(targets, httpcache.AppendInvalidated(nil, scheme, r.request.HostOrLocal(), r.target(), h))
	}
	l := r.thread.ListenerOf(x.View.Snapshot, req.Listener)
	for _, target := range targets {
		if l != nil && l.Config.Normalize {
			target = l7.Normal(target)
		}
		r.invalidateTarget(target)
	}
}

func (r *Reader) invalidateTarget(target string) {
	r.key = r.appendURL(r.key[:0], target)
	r.invalidate(cachestore.URLName(r.key))
}

func (r *Reader) invalidate(name cachestore.Name) {
	store := r.cache.Store
	store.Invalidate(name)
	if r.x.View.Config.Cache.Share {
		r.invalidation.announced = store.Announce(name)
		r.thread.sender.schedule(r.thread, store)
	}
}

// awaitsInvalidation reports whether the response must wait until other nodes have confirmed its invalidations. If so,
// the response continues later.
func (r *Reader) awaitsInvalidation() bool {
	number, sender := r.invalidation.announced, &r.thread.sender
	if number == 0 || sender.confirmed() >= number {
		return false
	}
	r.invalidation.announced = 0
	x := r.x
	resume := x.Suspend()
	sender.wait(number, func() { resume(x.Continue) })
	return true
}

// A request stops waiting for other requests' fetches once MaxInvalidatedWaits of those fetches have been invalidated.
const MaxInvalidatedWaits = 2

// keepsBeingInvalidated reports whether invalidations keep removing the responses that the request waits for. The
// request should then stop waiting. An invalidated fetch serves only the request that caused it, so the waiting
// requests would be served one at a time.
func (r *Reader) keepsBeingInvalidated() bool {
	s := &r.invalidation
	if at := r.cache.Store.InvalidatedAt(r.key); s.looks == 0 || at != s.seen {
		s.seen = at
		s.looks++
	}
	return s.looks > MaxInvalidatedWaits && r.ownFetch() == nil
}
