package cache

import (
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/l7"
)

// After a response has begun, the rest may turn out not to be storable: the memory is full, or the backend marks a
// slice as private. The request then gets the rest directly from a fetch, at the speed of its client.

// directBody is the part of a body that goes straight from a fetch to the request, bypassing the store.
type directBody struct {
	on     bool
	from   int64  // body offset at which the direct part begins
	buffer []byte // bytes not yet sent to the client; the fetch pauses if they exceed engine.HighWater
	ended  bool   // buffer holds the last byte
	tried  bool   // the request has already started a direct fetch
}

// bodyWindow selects the bytes of a fetched body that its request gets.
type bodyWindow struct {
	skip, left int64
	limited    bool // if false, the window has no end and `left` is ignored
}

// trim takes the next piece of the body, and returns the part that lies within the window. It also reports whether
// these are the last bytes to send.
func (w *bodyWindow) trim(p []byte, end bool) ([]byte, bool) {
	n := min(w.skip, int64(len(p)))
	w.skip, p = w.skip-n, p[n:]
	if w.limited && int64(len(p)) >= w.left {
		p, end = p[:w.left], true
	}
	w.left -= int64(len(p))
	return p, end
}

// fetchDirectly starts a fetch for the rest of the body, or of the current range. It reports false if there is no way
// to prove that the new bytes would continue what the client has already received.
func (r *Reader) fetchDirectly() bool {
	b := &r.Body
	if b.direct.tried || !r.combinable() && !b.canCompare() {
		return false
	}
	if b.length < 0 {
		// Read to the end of the new response. Its length may differ, even if it begins with the same bytes.
		b.end = -1
	}
	f := r.newPartFetch()
	f.direct, f.owner.done = true, true
	f.window = bodyWindow{skip: b.offset, left: b.end - b.offset, limited: b.end >= 0}
	fields := httpcache.AppendFetch(nil, &f.query, nil)
	if r.resumable() {
		f.part = httpcache.ByteRange{Offset: b.offset, Length: b.end - b.offset}
		fields = f.object.AppendFetchPart(nil, &f.query, f.stored, f.part)
	}
	f.copyRequest(r.request, fields)
	f.query.Fields = f.requestFields
	if !r.combinable() {
		b.sent.startComparison()
	}
	b.held.Release()
	b.held.done, b.held.gaps = true, true
	b.direct = directBody{on: true, from: b.offset, tried: true}
	return true
}

// takeDirect checks that res continues the response that the client has already received in part.
func (f *fetch) takeDirect(res *l7.Response) {
	now := f.thread.Loop.Time()
	response := httpcache.Response{Status: res.Status, Fields: res.Header, Length: res.Length, Asked: now, Received: now}
	object, _ := f.cache.policy.Store(&f.query, &response)
	fields := httpcache.AppendStored(nil, res.Header, now)
	switch r := f.requester(); {
	case r == nil || f.x.GeneratedError:
	case f.part.Length > 0 && f.object.HasPart(f.stored, f.total, &response, f.part):
		f.window.skip = 0
		f.count(fetchUncacheable)
		return
	case f.total >= 0 && res.Length != f.total:
	case r.Body.sent.compares && f.object.SameDescription(f.stored, &object, fields),
		!r.Body.sent.compares && f.object.SameBody(f.stored, &object, fields):
		f.count(fetchUncacheable)
		return
	}
	f.count(fetchFailed)
	f.endDirect()
}

// stopStoring stops writing the body to a store that has run out of memory. The request that caused the fetch gets the
// rest directly. Other requests fetch the rest for themselves (resume.go).
func (f *fetch) stopStoring() {
	r, stored := f.requester(), f.size-int64(len(f.pending))
	if r == nil || !r.Body.active || r.Body.lost || !r.readsOwnFetch() || r.Body.held.done || r.Body.held.at < stored ||
		r.Body.sent.compares {
		f.breakOff()
		return
	}
	b := &r.Body
	b.held.done, b.held.gaps = true, true
	b.direct = directBody{on: true, from: max(stored, b.offset)}
	f.direct, f.window = true, bodyWindow{skip: b.direct.from - stored, left: b.end - b.direct.from, limited: b.end >= 0}
	f.fill.Break()
	f.fill = nil
	f.flight.progress()
	f.sendDirect(r, f.pending, f.bodyEnded)
	f.pending = f.pending[:0]
	if f.x == nil {
		f.close()
		return
	}
	f.resume()
}

// sendDirect passes a piece of the body to the request.
func (f *fetch) sendDirect(r *Reader, p []byte, end bool) {
	d, s := &r.Body.direct, &r.Body.sent
	if s.compares {
		s.add(s.size, p[:min(f.window.skip, int64(len(p)))])
		if s.size == d.from && !s.endComparison() {
			f.endDirect()
			return
		}
	}
	p, last := f.window.trim(p, end)
	d.buffer, d.ended = append(d.buffer, p...), last && f.window.skip == 0
	r.x.RestartTimer()
	r.schedule()
	if last {
		f.endDirect()
	}
}

// endDirect ends a direct fetch. The request checks for itself whether it has received all bytes.
func (f *fetch) endDirect() {
	if r := f.unlink(); r != nil {
		r.schedule()
	}
	f.cancel()
}

// sendBuffered sends the client the bytes that the direct fetch has buffered. It returns false if the caller must stop
// sending, because the response has ended or no bytes are available yet.
func (r *Reader) sendBuffered() bool {
	b, d := &r.Body, &r.Body.direct
	p, f := d.buffer, r.ownFetch()
	b.sent.add(b.offset, p)
	b.offset, d.buffer = b.offset+int64(len(p)), p[:0]
	complete := b.offset == b.end || b.end < 0 && d.ended
	switch {
	case complete && b.boundary == "":
		r.releaseAll()
		r.x.UpstreamBody(p, true)
		return false
	case complete:
		*d = directBody{}
	case len(p) == 0:
		if f == nil && !r.fetchDirectly() {
			r.cutOff()
		}
		return false
	case f != nil:
		f.resume()
	}
	r.x.UpstreamBody(p, false)
	return true
}
