package cache

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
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
	looks int    // 1 at the first wait, plus 1 each time the request finds its URL invalidated again
}

// Observe inspects the backend's response to this request, and removes any stored responses that it invalidates.
func (r *Reader) Observe(res *l7.Response) {
	x := r.x
	if r.result != telemetry.CachePass || !httpcache.Invalidates(x.Session.Request.Method, res.Status) {
		return
	}
	if !r.invalidation.done {
		r.eachOwnURL(r.invalidate)
	}
	r.invalidateFolders(res.Status)
	if res.Header.Has("location") || res.Header.Has("content-location") {
		r.invalidateLocations(res.Header)
	}
	if res.Header.Has("cache-group-invalidation") {
		for _, tag := range httpcache.AppendInvalidatedGroups(nil, string(r.appendURL(nil, "")), res.Header) {
			r.invalidate(cachestore.TagName([]byte(tag)))
		}
	}
}

// Unanswered is called when an attempt has ended before the backend responded. For example, the client left or got a
// 504. The backend may have executed the request, so Unanswered invalidates the same URLs as after a success. It may
// also execute the request later, so Unanswered leaves a note for limitLifetime.
func (r *Reader) Unanswered() {
	if r.result != telemetry.CachePass || !httpcache.Invalidates(r.x.Session.Request.Method, 200) {
		return
	}
	r.eachOwnURL(func(url cachestore.Name) {
		r.invalidate(url.Unanswered()) // first, so that each fetch either finds the note or is invalidated
		r.invalidate(url)
	})
	if r.hasPassed(checksCredentials) {
		r.invalidateFolders(204)
	}
}

// lateWriteWindow is how long after an unanswered write the cache expects that the backend may still complete it.
const lateWriteWindow = time.Hour

// limitLifetime shortens the lifetime of a response whose URL has had an unanswered write, because the response may
// predate the change. It stays fresh only for as long as that write is ago, so the cache revalidates it after about 1,
// 3, 7 and 15 s. A write that takes another 10 s is therefore visible after about 20 s.
//
// Any client can cause this, but it gains only a dozen revalidations. The response is still stored and shared.
func (f *fetch) limitLifetime(o *httpcache.Object, now time.Time) {
	at, ok := f.cache.Store.UnansweredAt(f.key)
	if ago := f.since.Sub(at); ok && ago < lateWriteWindow {
		o.Shorten(now.Add(max(0, ago)))
	}
}

// eachOwnURL calls f for the URLs that the request names: its target and its Destination.
func (r *Reader) eachOwnURL(f func(cachestore.Name)) {
	if r.cache.edits && !r.invalidation.done {
		_ = r.edit() // cannot fail, because the same filters have already edited this request once
	}
	r.invalidation.done = true
	f(r.nameOf(r.target()))
	for _, url := range r.destinations() {
		f(cachestore.URLName(url))
	}
}

// invalidateFolders invalidates the URLs below the folders that a WebDAV request has changed.
//
// That can remove much of a site, so it needs the backend's confirmation, or else an authenticated client. The Destination
// always needs such a client. A health endpoint may respond with 204 to any method, and anyone could then name any folder.
func (r *Reader) invalidateFolders(status int) {
	req := r.x.Session.Request
	source, destination := httpcache.ChangesFolders(req.Method, urlpath.Raw(req.Target), status)
	var urls [][]byte
	if destination && r.hasPassed(identifiesUsers) {
		urls = r.destinations()
	}
	if source {
		urls = append(urls, r.appendURL(nil, r.target()))
	}
	for _, url := range urls {
		if name, ok := cachestore.FolderName(url); ok {
			r.invalidate(name)
		}
	}
}

// hasPassed reports whether a filter of some kind has accepted the request before the cache. Authorizes alone says nothing
// about the client, because a list of addresses or a web application firewall admits anonymous ones.
func (r *Reader) hasPassed(isOfKind func(engine.Filter) bool) bool {
	return slices.ContainsFunc(r.x.Filters()[:r.cache.filterIndex], func(f engine.Filter) bool {
		return !f.Skipped && f.Authorizes && isOfKind(f)
	})
}

func checksCredentials(f engine.Filter) bool { return f.ChecksAuthorization || f.Authenticates }

// identifiesUsers is also true of a filter that only sets fields of Identity. Those may say as little as the client's country.
func identifiesUsers(f engine.Filter) bool {
	return f.ChecksAuthorization || f.Role().Has(config.Identifies)
}

// destinations returns the URLs under which the request's Destination may be stored.
func (r *Reader) destinations() (urls [][]byte) {
	req := r.x.Session.Request
	for _, target := range httpcache.Destination(req.Target, req.Header) {
		if url := r.routedURL(target); url != "" {
			urls = append(urls, []byte(url))
		}
	}
	// Also take the destination directly. routedURL has no request headers, so it may pick the wrong route.
	for _, target := range httpcache.Destination(r.target(), r.request.Header) {
		urls = append(urls, r.appendURL(nil, target))
	}
	return urls
}

// routedURL routes target as if the client had requested it. It returns the URL that the backend would get, or "" if the
// request would reach no cache.
func (r *Reader) routedURL(target string) string {
	req := r.x.Session.Request
	q := api.CacheQuery{
		Listener: req.Listener, Client: req.Client, Method: "GET", Scheme: r.x.Session.Scheme(), Host: req.HostOrLocal(), Target: target,
	}
	return r.thread.inquire(&q).out.URL
}

// invalidateLocations invalidates the URLs in Location and Content-Location. If filters rewrite requests, these fields
// may hold either the public URL or the rewritten one, so both interpretations are invalidated.
func (r *Reader) invalidateLocations(h l7.Header) {
	x, req := r.x, r.x.Session.Request
	scheme := x.Session.Scheme()
	targets := httpcache.AppendInvalidated(nil, scheme, req.HostOrLocal(), r.target(), h)
	if r.cache.edits {
		for _, target := range targets {
			if url := r.routedURL(target); url != "" {
				r.invalidate(cachestore.URLName([]byte(url)))
			}
		}
		targets = httpfield.Union(targets, httpcache.AppendInvalidated(nil, scheme, r.request.HostOrLocal(), r.target(), h))
	}
	l := r.thread.ListenerOf(x.View.Snapshot, req.Listener)
	for _, target := range targets {
		if l != nil && l.Config.Normalize {
			target = urlpath.Normal(target)
		}
		r.invalidate(r.nameOf(target))
	}
}

func (r *Reader) nameOf(target string) cachestore.Name {
	r.key = r.appendURL(r.key[:0], target)
	return cachestore.URLName(r.key)
}

func (r *Reader) invalidate(name cachestore.Name) {
	store := r.cache.Store
	store.Invalidate(name)
	if r.x.View.Config.Cache.Share {
		r.invalidation.announced = store.Announce(name)
		r.thread.sender.schedule(r.thread, store)
	}
}

// awaitsInvalidation holds the response back if other nodes have yet to confirm the invalidations that the request
// caused. It reports whether it did so. The exchange resumes by itself when the wait is over.
func (r *Reader) awaitsInvalidation() bool {
	number, sender := r.invalidation.announced, &r.thread.sender
	if number == 0 || sender.confirmed() >= number {
		return false
	}
	r.invalidation.announced = 0
	ticket := r.x.Suspend(engine.Wait{For: "filter", Hurry: func() {}}) // requests bound the number of waiters
	sender.wait(number, func() { ticket.Resume((*engine.Exchange).Continue) })
	return true
}

// A request stops waiting for other requests' fetches once MaxInvalidatedWaits of those fetches have been invalidated.
const MaxInvalidatedWaits = 2

// keepsBeingInvalidated reports whether the request should stop waiting for other requests' fetches, because its URL is
// invalidated again and again. If a URL is invalidated during a fetch, only the request that caused the fetch gets the
// response. Without this limit, the waiting requests would be served one at a time.
func (r *Reader) keepsBeingInvalidated() bool {
	s := &r.invalidation
	if at := r.cache.Store.InvalidatedAt(r.key); s.looks == 0 || at != s.seen {
		s.seen = at
		s.looks++
	}
	return s.looks > MaxInvalidatedWaits && r.ownFetch() == nil
}
