package cache

import (
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/l7"
)

// The cache can store some slices of a response without the others, if a strong validator
// proves that all are of the same version. So a range of a large file costs only the slices
// that it touches. The first request for a range fetches one slice, whose Content-Range has
// the length of the whole body. Further slices come from the same backend, because the copies of
// a file on several servers often have different validators.

// wantsPart reports whether the request has a range other than bytes=0-, which is the whole
// body.
func (r *Reader) wantsPart() bool {
	return r.query.HasRange() && r.request.Header.Get("range") != "bytes=0-"
}

// opensPart reports whether to fetch only the slice in which the requested range begins, instead of the whole body.
func (r *Reader) opensPart(refreshes bool) bool {
	return r.wantsPart() && (!refreshes || r.length > cachestore.SliceSize && !r.refusesParts(r.thread.Loop.Time()))
}

// firstSlice returns the Range value for the slice in which the requested range begins.
func (r *Reader) firstSlice() string {
	start := r.query.FirstByte() / cachestore.SliceSize * cachestore.SliceSize
	return fmt.Sprintf("bytes=%d-%d", start, start+cachestore.SliceSize-1)
}

// partsMark is a key suffix. An entry under such a key records that the response cannot be stored in parts.
const partsMark = "\x00parts"

// refusesParts reports whether an earlier fetch found that the response can't be stored in
// parts.
func (r *Reader) refusesParts(now time.Time) bool {
	if r.noParts {
		return true
	}
	o, state := r.cache.Store.Find(append(r.key, partsMark...), now)
	if isStored(state) {
		o.Release()
	}
	return state == cachestore.Refused
}

// open begins to store a 206 response: its head, and the byte range in its body. If the response may not be stored, the
// request that caused the fetch bypasses the cache, and so do other range requests for a while.
func (f *fetch) open(res *l7.Response, now time.Time) {
	response := httpcache.Response{Status: res.Status, Fields: res.Header, Length: res.Length, Asked: f.since, Received: now}
	object, part, reason := f.cache.partial.StorePart(&f.query, &response)
	var stored cachestore.Object
	if reason == httpcache.None {
		f.limitLifetime(&object, now)
		stored, reason = f.storeHead(&object, &response, part)
	}
	if reason != httpcache.None {
		f.refuseParts(reason, res.Status, now)
		f.count(fetchUncacheable)
		f.cancel()
		return
	}
	f.count(FetchStored)
	f.giveUnshared(res.Header)
	if f.fill != nil {
		// The slice is being stored. Requests that need it wait on the slice's own key, so move the fetch to that key's
		// flight.
		f.flight.detach(f)
		f.thread.flightOf(f.cache.Store, stored.SliceKey(part.Offset)).attach(f)
	}
	f.flight.progress()
	f.give(stored)
}

// storeHead stores the head of a response that is cached slice by slice, and starts storing the slice for the given
// byte range.
func (f *fetch) storeHead(o *httpcache.Object, res *httpcache.Response, part httpcache.Part) (cachestore.Object, httpcache.Reason) {
	fill, reason := f.place(res)
	if reason != httpcache.None {
		return cachestore.Object{}, reason
	}
	if fill == f.claim {
		f.claim = nil
	}
	t := f.thread
	fields := httpcache.AppendStoredPart(nil, res.Fields, res.Received)
	t.Scratch = appendHead(t.Scratch[:0], o, f.lastFetch(), f.variant(), fields)
	start := part.Offset
	if start%cachestore.SliceSize != 0 || part.Length != min(cachestore.SliceSize, part.Total-start) {
		start = -1 // the backend sent a different range from the requested slice
	}
	stored, slice, err := fill.Partial(t.Scratch, f.meta(o, fields, part.Total), start)
	if err != nil {
		return stored, httpcache.Full
	}
	f.fill = slice
	return stored, httpcache.None
}

// refuseParts makes range requests for the key bypass the cache for some time. A request for the whole response may
// still store it.
func (f *fetch) refuseParts(reason httpcache.Reason, status int, now time.Time) {
	until := now.Add(uncacheableFor)
	switch {
	case status == 416: // only this client's range was invalid, so other requests may try at once
		until = now
	case reason == httpcache.Full:
		until = now.Add(brokenFor)
	}
	if f.claim != nil {
		f.claim.Break()
		f.claim = nil
	}
	if fill, _ := f.thread.cacheWriter(f.cache.Store).Begin(append(slices.Clone(f.key), partsMark...), now); fill != nil {
		fill.Refuse(until, uint8(reason))
	}
	if r := f.unlink(); r != nil {
		r.noParts = true
	}
	f.flight.progress()
}

// exceeds reports whether a request for a partially stored response asks for more bytes than the cache's size limit for
// a body. Storing the slices for such a request would evict everything else.
func (r *Reader) exceeds(a *httpcache.Answer, length int64) bool {
	if length <= r.cache.limit || r.query.Method != "GET" || a.Status != 200 && a.Status != 206 {
		return false
	}
	wanted := int64(0)
	for _, part := range a.Ranges() {
		wanted += part.Length
	}
	return wanted > r.cache.limit || a.Status == 200
}

const (
	// maxSliceTries bounds how often a request fetches the same slice.
	maxSliceTries = 2
	// maxSlicePolls limits how often a request looks for free memory for a slice, once per cachePoll.
	maxSlicePolls = 100
)

// sliceLoad counts the attempts of a request to get one slice.
type sliceLoad struct {
	begun        bool
	start        int64 // offset of the slice in the body
	restored     bool  // the request has already tried to read the slice from a disk
	tries, polls int
}

func (s *sliceLoad) is(start int64) bool { return s.begun && s.start == start }

// loadSlice starts loading the slice that contains offset from a disk or the backend, unless another request is already
// doing so. It returns the key whose progress the request must wait for, or nil if the slice will not be stored.
func (r *Reader) loadSlice(offset int64) (key []byte) {
	b, t, store := &r.Body, r.thread, r.cache.Store
	now, key, s := t.Loop.Time(), b.Object.SliceKey(offset), &b.slice
	if start, _ := b.Object.Bounds(offset); !s.is(start) {
		*s = sliceLoad{begun: true, start: start}
	}
	switch {
	case store.Progress(key, now).Running():
		return key
	case !s.restored && t.restore(store, key, now):
		s.restored = true
		return key
	case s.polls == maxSlicePolls:
		return nil
	case !r.resumable() || s.tries == maxSliceTries:
		s.polls++
		// This request cannot fetch the slice, but another thread may have started or finished loading it by now.
		if p := store.Progress(key, now); p.Running() || isStored(p.State()) {
			return key
		}
		return nil
	}
	if fill, _ := t.cacheWriter(store).BeginSlice(b.Object, offset, now); fill != nil {
		s.tries++
		r.startSlice(fill, offset)
	} else {
		s.polls++
	}
	return key
}

func (r *Reader) startSlice(fill *cachestore.Fill, offset int64) {
	o, f := r.Body.Object, r.newPartFetch()
	start, end := o.Bounds(offset)
	f.fill, f.part, f.replaces = fill, httpcache.ByteRange{Offset: start, Length: end - start}, o.Version()
	f.copyRequest(r.request, f.object.AppendFetchPart(nil, &f.query, f.stored, f.part))
	f.query.Fields = f.requestFields
	r.thread.flightOf(r.cache.Store, o.SliceKey(start)).attach(f)
}

// newPartFetch creates a fetch for a missing part of the response body. The fetch begins later in this turn of the
// loop.
func (r *Reader) newPartFetch() *fetch {
	f := r.newFetch()
	f.parent, f.pool, f.query.Fields = r.x.SourceOfRest(f.query.Fields)
	f.link(r)
	f.key, f.urlEnd = append(f.key, r.key...), r.urlEnd
	f.object, f.stored, f.total, f.backend = r.stored, f.copyFields(f.stored, r.fields), r.Body.length, r.backend
	f.begins = true
	f.schedule()
	return f
}

// takeSlice checks that the response is the wanted part, and may be stored. If the backend has another
// version, the stored one is removed.
func (f *fetch) takeSlice(res *l7.Response, now time.Time) {
	same := !f.x.GeneratedError && f.hasPart(res)
	if same && f.mayStorePart(res, now) {
		f.count(FetchStored)
		return
	}
	f.count(fetchFailed)
	changed := !same && !f.x.GeneratedError && res.Status < 500
	if changed {
		f.cache.Forget(f.thread, f.key, f.replaces, now, httpcache.None)
	}
	if r := f.unlink(); r != nil && (same || changed) {
		r.Body.slice.tries, r.replaced = maxSliceTries, changed
	}
	f.breakOff()
}

func (f *fetch) hasPart(res *l7.Response) bool {
	return f.object.HasPart(f.stored, f.total, &httpcache.Response{Status: res.Status, Fields: res.Header, Length: res.Length}, f.part)
}

// mayStorePart reports whether the policy allows adding the 206 in res to a stored response. A backend that answers
// If-Range may omit header fields that it has sent before (RFC 9110 section 15.3.7). So the policy is applied to the
// stored fields, updated with those of the 206.
func (f *fetch) mayStorePart(res *l7.Response, now time.Time) bool {
	whole := httpcache.Response{
		Status: 200, Fields: httpcache.AppendUpdated(nil, f.stored, res.Header), Length: f.total, Asked: f.since, Received: now,
	}
	_, reason := f.cache.partial.Store(&f.query, &whole)
	return reason == httpcache.None
}

// Forget removes a stored response if its version matches. Version 0 matches any response. Requests for the key then
// bypass the cache up to the time `until`, and report `reason` as the cause.
func (c *RouteCache) Forget(t *thread, key []byte, version uint64, until time.Time, reason httpcache.Reason) {
	now := t.Loop.Time()
	o, state := c.Store.Find(key, now)
	if state == cachestore.Whole && (version == 0 || o.Version() == version) {
		if fill := t.cacheWriter(c.Store).Refresh(o, now); fill != nil {
			fill.Refuse(until, uint8(reason))
			return
		}
	}
	if isStored(state) {
		o.Release()
	}
}
