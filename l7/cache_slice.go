package l7

import (
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/l7/cachestore"
	"github.com/cirque-lb/lb/l7/httpcache"
)

// The cache can store some slices of a response without the others, if a strong validator
// proves that all are of the same version. So a range of a large file costs only the slices
// that it touches. The first request for a range fetches one slice, whose Content-Range has
// the length of the whole body. Each further slice is fetched when a request gets to it, also
// if it was evicted.

// wantsPart reports whether the request has a range other than bytes=0-, which is the whole
// body.
func (r *cacheReader) wantsPart() bool {
	return r.query.HasRange() && r.request.Header.Get("range") != "bytes=0-"
}

// opensPart reports whether only one slice is fetched for the request.
func (r *cacheReader) opensPart(refreshes bool) bool {
	return r.wantsPart() && (!refreshes || r.length > cachestore.SliceSize && !r.refusesParts(r.x.thread.loop.Time()))
}

// firstSlice returns the Range of the slice in which the range of the request begins.
func (r *cacheReader) firstSlice() string {
	start := r.query.FirstByte() / cachestore.SliceSize * cachestore.SliceSize
	return fmt.Sprintf("bytes=%d-%d", start, start+cachestore.SliceSize-1)
}

// partsMark ends the key that marks a response as not storable in parts.
const partsMark = "\x00parts"

// refusesParts reports whether an earlier fetch found that the response can't be stored in
// parts.
func (r *cacheReader) refusesParts(now time.Time) bool {
	if r.noParts {
		return true
	}
	o, state := r.cache.store.Find(append(r.key, partsMark...), now)
	if isStored(state) {
		o.Release()
	}
	return state == cachestore.Refused
}

// open stores the head of a 206 and the slice that it has. If that is not allowed, the request
// that caused the fetch passes, as others for a range do for some time.
func (f *cacheFetch) open(res *Response, now time.Time) {
	response := httpcache.Response{Status: res.Status, Fields: res.Header, Length: res.Length, Asked: f.since, Received: now}
	object, part, reason := f.cache.partial.StorePart(&f.query, &response)
	var stored cachestore.Object
	if reason == httpcache.None {
		stored, reason = f.storeHead(&object, &response, part)
	}
	if reason != httpcache.None {
		f.refuseParts(reason, now)
		f.count(fetchUncacheable)
		return // sendBody drops the slice
	}
	f.count(fetchStored)
	f.giveUnshared(res.Header)
	if f.fill != nil { // else sendBody drops the slice
		f.flight.detach(f)
		f.thread.flightOf(f.cache.store, stored.SliceKey(part.Offset)).attach(f)
	}
	f.flight.progress()
	f.give(stored)
}

// storeHead stores the head of a response in parts and begins the slice of this part.
func (f *cacheFetch) storeHead(o *httpcache.Object, res *httpcache.Response, part httpcache.Part) (cachestore.Object, httpcache.Reason) {
	fill, reason := f.place(res)
	if reason != httpcache.None {
		return cachestore.Object{}, reason
	}
	if fill == f.claim {
		f.claim = nil
	}
	t := f.thread
	fields := httpcache.AppendStoredPart(nil, res.Fields, res.Received)
	t.scratch = appendHead(t.scratch[:0], o, time.Time{}, f.variant(), fields)
	start := part.Offset
	if start%cachestore.SliceSize != 0 || part.Length != min(cachestore.SliceSize, part.Total-start) {
		start = -1 // the backend sent another part than the slice
	}
	stored, slice, err := fill.Partial(t.scratch, f.meta(o, fields, part.Total), start)
	if err != nil {
		return stored, httpcache.Full
	}
	f.fill = slice
	return stored, httpcache.None
}

// refuseParts lets requests for a range pass for some time. Requests for the whole may still
// store it.
func (f *cacheFetch) refuseParts(reason httpcache.Reason, now time.Time) {
	until := now.Add(uncacheableFor)
	if reason == httpcache.Full {
		until = now.Add(brokenFor)
	}
	if f.claim != nil {
		f.claim.Break()
		f.claim = nil
	}
	if fill, _ := f.thread.cacheWriter(f.cache.store).Begin(append(slices.Clone(f.key), partsMark...), now); fill != nil {
		fill.Refuse(until, uint8(reason))
	}
	if r := f.requester(); r != nil {
		f.unlink()
		r.noParts = true
	}
	f.flight.progress()
}

// exceeds reports whether the request wants more of a response in parts than the cache stores
// of one body. Then the slices that it fetches would replace everything else.
func (r *cacheReader) exceeds(a *httpcache.Answer, length int64) bool {
	if length <= r.cache.limit || r.query.Method != "GET" || a.Status != 200 && a.Status != 206 {
		return false
	}
	wanted := int64(0)
	for _, part := range a.Ranges() {
		wanted += part.Length
	}
	return wanted > r.cache.limit || a.Status == 200
}

// maxSliceTries bounds how often a request fetches the same slice.
const maxSliceTries = 2

// fetchSlice gets the slice at which the request has arrived, or waits for the request that
// does, or for free memory. It reports false if the slice can't be fetched.
func (r *cacheReader) fetchSlice() bool {
	b := &r.body
	if b.length < 0 || !r.stored.Combinable(r.fields) {
		return false
	}
	t, now, key := r.x.thread, r.x.thread.loop.Time(), b.object.SliceKey(b.offset)
	if b.fetched != b.offset {
		b.fetched, b.tries, b.restored = b.offset, 0, false
	}
	if !b.restored && t.restore(r.cache.store, key, now) {
		b.restored = true
	} else if fill, _ := t.cacheWriter(r.cache.store).BeginSlice(b.object, b.offset, now); fill != nil {
		if b.tries++; b.tries > maxSliceTries {
			fill.Break()
			return false
		}
		r.startSlice(fill)
	}
	r.join(key)
	return true
}

func (r *cacheReader) startSlice(fill *cachestore.Fill) {
	b, f := &r.body, r.newFetch()
	start, end := b.object.Bounds(b.offset)
	f.fill, f.part, f.total = fill, httpcache.ByteRange{Offset: start, Length: end - start}, b.length
	f.key, f.urlEnd = append(f.key, r.key...), r.urlEnd
	f.object, f.stored = r.stored, f.copyFields(f.stored, r.fields)
	f.copyRequest(r.request, f.object.AppendFetchPart(nil, &f.query, f.stored, f.part))
	f.query.Fields = f.requestFields
	r.x.thread.flightOf(r.cache.store, b.object.SliceKey(start)).attach(f)
	f.begins = true
	f.schedule()
}

// takeSlice checks that the response is the wanted part. If the backend has another version,
// the stored one is removed, and the responses that need the slice are cut off.
func (f *cacheFetch) takeSlice(res *Response, now time.Time) {
	response := httpcache.Response{Status: res.Status, Fields: res.Header, Length: res.Length}
	if !f.x.generatedError && f.object.HasPart(f.stored, f.total, &response, f.part) {
		f.count(fetchStored)
		return
	}
	f.count(fetchFailed)
	if !f.x.generatedError && !httpcache.IsError(res.Status) {
		f.cache.forget(f.thread, f.key, now, httpcache.None)
	}
	f.fill.Break()
	f.fill = nil
	f.flight.progress()
}

// forget removes a stored response. Until the given time, requests for it pass for this reason.
func (c *routeCache) forget(t *thread, key []byte, until time.Time, reason httpcache.Reason) {
	now := t.loop.Time()
	o, state := c.store.Find(key, now)
	if state == cachestore.Whole {
		if fill := t.cacheWriter(c.store).Refresh(o, now); fill != nil {
			fill.Refuse(until, uint8(reason))
			return
		}
	}
	if isStored(state) {
		o.Release()
	}
}
