package cache

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// take stores the response if that is allowed. If not, the request that caused the fetch gets the response directly,
// and all waiting requests are released at once.
func (f *fetch) take(res *l7.Response, end bool, now time.Time) {
	response := httpcache.Response{Status: res.Status, Fields: res.Header, Length: res.Length, Asked: f.since, Received: now}
	if end {
		response.Length = 0
	}
	object, reason := f.cache.policy.Store(&f.query, &response)
	if reason == httpcache.None {
		f.limitLifetime(&object, now)
		reason = f.store(&object, &response)
	}
	if reason != httpcache.None {
		f.refuse(reason, res.Status, now)
		f.count(fetchUncacheable)
		f.cache.observe(reason)
		f.relay(res, &response, reason, end)
		return
	}
	f.count(FetchStored)
	f.cache.observe(httpcache.None)
	// Keep the head, in case the owner fails midway and the rest of the body must come from the backend.
	if f.owner.node != nil && !end {
		f.object, f.total = object, res.Length
		f.stored = f.copyFields(f.stored[:0], httpcache.AppendStored(nil, res.Header, now))
	}
	f.giveUnshared(res.Header)
	o := f.fill.Object()
	f.version = o.Version()
	f.give(o)
	if end {
		f.append(nil, true)
	}
	f.flight.progress()
}

// give passes the stored object to the request that caused the fetch. That request gets the object even if it is
// already stale or purged.
func (f *fetch) give(o cachestore.Object) {
	r := f.waiting()
	if r == nil {
		o.Release()
		return
	}
	r.given, r.isGiven, r.accepts = o, true, o.Version()
}

// giveUnshared handles header fields that must not be shared, such as Set-Cookie in `Cache-Control:
// private="Set-Cookie"` (or no-cache="..."). Only the request that caused the fetch gets them.
func (f *fetch) giveUnshared(fields []l7.Field) {
	r := f.waiting()
	if r == nil {
		return
	}
	if unshared := httpcache.AppendUnshared(nil, fields); unshared != nil {
		r.unshared = l7.Header(unshared).Clone()
	}
	if f.owner.status != "" {
		r.unshared.Add("Cache-Status", strings.Clone(f.owner.status))
	}
}

// relay passes a response that is not stored to the request that caused the fetch. The fetch did not forward that
// request's range or its conditions, such as If-None-Match, so relay applies them to the response. If it cannot, the
// request bypasses the cache.
func (f *fetch) relay(res *l7.Response, response *httpcache.Response, reason httpcache.Reason, end bool) {
	r := f.waiting()
	if r == nil {
		f.unlink()
		f.cancel()
		return
	}
	answer := httpcache.AnswerUnstored(&r.query, response)
	switch ranges := answer.Ranges(); {
	case len(ranges) == 1 && ranges[0].Offset <= maxLead && !end:
		f.window = bodyWindow{skip: ranges[0].Offset, left: ranges[0].Length, limited: true}
	case answer.Status == res.Status || answer.Status == 304:
	case f.opens: // we asked for a range, but the backend sent the whole response
		answer = httpcache.Answer{Status: res.Status}
	default:
		r.starts = maxStarts
		f.unlink()
		f.cancel()
		return
	}
	r.relays = !end && r.request.Method != "HEAD" && answer.Status != 304
	if r.relays {
		f.x.RestartTimer() // a relayed response may count as a stream, which has a different idle timeout
	} else {
		f.unlink()
	}
	if !r.relays && !end {
		f.cancel()
	}
	r.relay(res, &answer, reason, !r.relays)
}

// leaveToClients makes the requests for the key bypass the cache, including the one that caused the fetch.
func (f *fetch) leaveToClients(now time.Time) {
	if r := f.unlink(); r != nil {
		r.starts = maxStarts
	}
	f.refuse(httpcache.UncacheableBefore, 403, now)
	f.count(fetchUncacheable)
}

// refuse marks the key as uncacheable for a while.
func (f *fetch) refuse(reason httpcache.Reason, status int, now time.Time) {
	if f.claim != nil && f.refreshes && httpcache.IsError(status) {
		f.keepStale(now.Add(brokenFor)) // the stale response may still be revalidated later
	}
	claim := f.claim
	f.claim = nil
	switch {
	case claim == nil:
	case reason == httpcache.Authorization && len(f.key) == f.baseEnd:
		// Do not mark the key as uncacheable. Other clients use the same key, and their responses may be storable.
		claim.Break()
	case reason == httpcache.Full, status >= 500:
		claim.Refuse(now.Add(brokenFor), uint8(reason))
	default:
		claim.Refuse(now.Add(uncacheableFor), uint8(reason))
	}
	f.flight.progress()
}

// failed is called when a fetch brings no usable response. e is the error, or nil if the backend responded with a 5xx.
//
// The waiting requests get the stale response if the caching rules allow it. Otherwise one of them starts a second
// fetch. If that fails too, they all get the error.
func (f *fetch) failed(e *l7.Error, now time.Time) {
	f.count(fetchFailed)
	if f.refreshes && f.object.UseOnError(now) {
		f.keepStale(now.Add(retryStaleAfter))
	}
	shared := withoutCookies(e)
	for _, r := range f.flight.Readers {
		r.failures++
		r.failure = shared
	}
	if r := f.requester(); r != nil {
		r.failure = e
		r.failures++ // count a second failure for the request that caused the fetch, so that it does not retry
	}
	if f.claim == nil {
		f.flight.progress()
	}
}

// withoutCookies returns a fetch's error, which may be nil, for the clients that did not cause the fetch.
func withoutCookies(e *l7.Error) *l7.Error {
	if e == nil || !e.Header.Has("set-cookie") {
		return e
	}
	shared := *e
	shared.Header = httpfield.Without(e.Header.Clone(), "set-cookie")
	return &shared
}

// keepStale leaves the stale response in the store after a failed refresh, and records when to retry. It does not
// update the response's fetch time. Other nodes use that time to tell whether the response is older than a purge.
func (f *fetch) keepStale(retry time.Time) {
	f.claim.Unconfirmed()
	kept, _ := f.keep(&f.object, f.stored, fetchRecord{retry: retry.UnixMilli(), backend: f.backend})
	kept.Release()
}

// keep stores a new head for the existing body, which completes a refresh. The caller must release the returned object.
func (f *fetch) keep(o *httpcache.Object, fields []l7.Field, last fetchRecord) (cachestore.Object, error) {
	t, claim := f.thread, f.claim
	t.Scratch = appendHead(t.Scratch[:0], o, last, f.variant(), fields)
	f.markCopy(claim)
	f.claim = nil
	return claim.Keep(t.Scratch, f.meta(o, fields, 0))
}

// lastFetch returns the fetchRecord for a response that has just arrived.
//
// It reads the clock, because the loop's cached time lags slightly. With the cached time, the response could seem older
// than a request that is already waiting for it on another thread. Reader.waitedForIt would then wrongly return false.
func (f *fetch) lastFetch() fetchRecord {
	return fetchRecord{received: f.thread.Loop.WallClock().UnixNano(), backend: f.backend}
}

// confirm handles a 304, which makes the old object fresh again.
func (f *fetch) confirm(res *l7.Response, now time.Time) {
	if !httpcache.Updates(f.stored, res.Header) {
		for _, r := range f.flight.Readers {
			r.replaced = true
		}
		return
	}
	if f.addsVary(res.Header) {
		// The 304 adds a field to Vary, so the current key no longer fits. Drop the stored response; the next fetch
		// will store it under a variant's key.
		f.claim.Refuse(now, uint8(httpcache.None))
		f.claim = nil
		return
	}
	f.count(fetchConfirmed)
	updated := httpcache.Response{
		Status: int(f.object.Status), Fields: httpcache.AppendUpdated(nil, f.stored, res.Header), Asked: f.since, Received: now,
	}
	object, reason := f.cache.policy.Store(&f.query, &updated)
	old := f.claim.Old()
	if reason != httpcache.None {
		f.giveUpdated(old, updated.Fields, res.Header.Has("set-cookie"))
		f.refuse(reason, res.Status, now)
		return
	}
	f.giveUnshared(updated.Fields)
	f.limitLifetime(&object, now)
	kept, err := f.keep(&object, httpcache.AppendStored(nil, updated.Fields, now), f.lastFetch())
	for _, r := range f.flight.Readers {
		r.confirmed = true
		if err != nil && r.stale == old.Version() && object.Lifetime > 0 {
			r.accepts = r.stale
		}
	}
	if err != nil {
		kept, old = old, kept
	}
	old.Release()
	f.give(kept)
}

// giveUpdated handles a 304 whose header fields must not be stored. Normally the request that caused the fetch then
// bypasses the cache, and asks the backend again. But if the 304 sets a cookie, the backend might not send that cookie
// twice. In that case the client gets the stored body with the updated fields.
func (f *fetch) giveUpdated(o cachestore.Object, fields l7.Header, setsCookie bool) {
	r := f.waiting()
	if r != nil && setsCookie && r.fromNode == nil {
		r.updated, r.confirmed = httpfield.Without(fields.Clone(), "age"), true
		f.give(o)
		return
	}
	o.Release()
	if r != nil {
		r.starts = maxStarts // another validation would have the same result
	}
}

// addsVary reports whether a 304 varies by a field that is not in the key of the stored response. Accept-Encoding does
// not count: compressors add it to every 304, and the key of a compressed body includes it already.
func (f *fetch) addsVary(fields []l7.Field) bool {
	names, ok := varyNames(fields)
	known, _ := httpcache.MergeVary(string(f.vary.names), "accept-encoding")
	all, _ := httpcache.MergeVary(known, names)
	return ok && all != known
}

// store begins to store a response by writing its head. The body follows through f.append. The result is
// httpcache.None, or the reason why the response cannot be stored.
func (f *fetch) store(o *httpcache.Object, res *httpcache.Response) httpcache.Reason {
	fill, reason := f.place(res)
	if reason != httpcache.None {
		return reason
	}
	t := f.thread
	fields := httpcache.AppendStored(t.fields[:0], res.Fields, res.Received)
	defer t.recycleFields(fields)
	t.Scratch = appendHead(t.Scratch[:0], o, f.lastFetch(), f.variant(), fields)
	if err := fill.Head(t.Scratch, f.meta(o, fields, res.Length)); err != nil {
		if fill != f.claim {
			fill.Break()
		}
		if errors.Is(err, cachestore.ErrTooLarge) {
			return httpcache.TooLarge
		}
		return httpcache.Full
	}
	f.fill, f.openEnded = fill, res.Length < 0
	if fill == f.claim {
		f.claim = nil
	}
	return httpcache.None
}

// variant returns the request fields that the response's Vary lists, with their values, or nil if there are none.
func (f *fetch) variant() []byte {
	if len(f.vary.names) == 0 {
		return nil
	}
	return f.vary.appendValues(nil, f.requestFields)
}

func (f *fetch) meta(o *httpcache.Object, fields []l7.Field, length int64) cachestore.Meta {
	return cachestore.Meta{Length: length, Expires: expiry(o), Tags: f.tags(fields)}
}

// tags returns the hashed tags of a response, as the store records them.
func (f *fetch) tags(fields []l7.Field) (tags []uint64) {
	for _, tag := range httpcache.AppendTags(nil, originOf(f.key), fields) {
		tags = append(tags, f.cache.Store.Tag([]byte(tag)))
	}
	return tags
}

// originOf returns the scheme and host at the start of a key. The result shares the key's memory.
func originOf(key []byte) string {
	_, host, _ := bytes.Cut(key, []byte("://"))
	end := len(key)
	if n := bytes.IndexAny(host, "/?\x00"); n >= 0 {
		end -= len(host) - n
	}
	return unsafe.String(unsafe.SliceData(key), end)
}

// place returns the Fill in which to store the response. That is usually f.claim, but the response needs a different
// key in two cases: its Vary lists different fields from earlier responses, or it was requested with credentials but
// may be shared with all users.
func (f *fetch) place(res *httpcache.Response) (*cachestore.Fill, httpcache.Reason) {
	names, ok := varyNames(res.Fields)
	if !ok || !f.vary.setNames(names) {
		return nil, httpcache.Vary
	}
	key := f.key[:f.urlEnd]
	varies := len(f.vary.names) > 0
	if varies {
		f.vary.hash = f.cache.Store.Tag(f.vary.appendValues(nil, f.requestFields))
		key = variantKey(key, f.vary.hash)
	}
	fill := f.claim
	if !bytes.Equal(key, f.key) {
		fill = f.replace(key)
		if fill == nil {
			return nil, httpcache.Full // another request is fetching that key
		}
		fill.Continues(f.claim)
	}
	if varies && !slices.Contains(f.vary.hashes, f.vary.hash) {
		f.addVariant()
	}
	if fill != f.claim {
		f.move(key)
	}
	f.markCopy(fill)
	return fill, httpcache.None
}

// markCopy marks a response that another node stores as well.
func (f *fetch) markCopy(fill *cachestore.Fill) {
	if !f.owner.fetchedAt.IsZero() {
		fill.Copied(f.owner.fetchedAt)
	}
}

// move switches the fetch to another key. Requests that wait for the claimed key repeat their lookup.
func (f *fetch) move(key []byte) {
	if f.claim != nil {
		f.claim.Break()
		f.claim = nil
	}
	f.flight.detach(f)
	f.key = append(f.key[:0], key...)
	f.thread.flightOf(f.cache.Store, f.key).attach(f)
}

// addVariant adds the fetched variant to the URL's varyRecord.
func (f *fetch) addVariant() {
	v, url := &f.vary, f.key[:f.urlEnd]
	if len(v.hashes) >= MaxVariants {
		f.removeVariant(url)
	}
	v.hashes = append(v.hashes, v.hash)
	fill := f.recordFill(url)
	if fill == nil {
		return // another fetch is updating the record; the next fetch will add this variant
	}
	if fill.Head(v.encode(), cachestore.Meta{Expires: f.since.AddDate(10, 0, 0)}) != nil {
		fill.Break()
		return
	}
	fill.End()
}

// removeVariant removes one of a URL's variants, to make room for a new one. It prefers a variant that is already
// evicted or stale. Otherwise it takes the one with the fewest hits, and the oldest in a tie. So a client that keeps
// inventing header values does not displace the popular variants.
func (f *fetch) removeVariant(url []byte) {
	v, victim, fewest := &f.vary, 0, cachestore.MaxHits+1
	for i, hash := range v.hashes {
		o, state := f.cache.Store.Peek(variantKey(url, hash), f.since)
		hits := -1
		if isStored(state) && o.Expires().After(f.since) {
			hits = o.Hits()
		}
		o.Release()
		if hits < fewest {
			victim, fewest = i, hits
		}
	}
	if fewest >= 0 {
		f.thread.Tally.Event("lbd_cache_variants_replaced_total", "route", f.route.Name, "", "")
	}
	f.cache.Forget(f.thread, variantKey(url, v.hashes[victim]), 0, f.since, httpcache.None)
	v.hashes = slices.Delete(v.hashes, victim, victim+1)
}

// recordFill returns a Fill with which to write a URL's varyRecord. The record is stored under the key without a
// variant hash. If the fetch has already claimed that key, recordFill hands over f.claim.
func (f *fetch) recordFill(url []byte) *cachestore.Fill {
	if len(f.key) == f.urlEnd {
		fill := f.claim
		f.claim = nil
		return fill
	}
	return f.replace(url)
}

// replace returns a Fill for a key other than the claimed one, whether or not an object is stored there. It returns nil
// if another fetch has claimed that key.
func (f *fetch) replace(key []byte) *cachestore.Fill {
	w := f.thread.cacheWriter(f.cache.Store)
	o, state := f.cache.Store.Find(key, f.since)
	if state == cachestore.Whole {
		if fill := w.Refresh(o, f.since); fill != nil {
			return fill
		}
	}
	if isStored(state) {
		o.Release()
		return nil
	}
	fill, _ := w.Begin(key, f.since)
	return fill
}
