package cache

import (
	"hash/maphash"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
)

// An object can be lost after a client has received part of it: the backend closes the connection, or the worker
// process that runs the fetch dies. The client then gets the rest from another copy, which is fetched if none is
// stored.
//
// A strong validator proves that the copy has the same bytes. Without a validator, the cache hashes the bytes that the
// client has received and compares them with the beginning of the copy. If the hashes are equal, the client ends up
// with exactly the copy's body. A compressed response is never continued in that way.
//
// If no copy can be stored, the request fetches the rest for itself (direct.go). In all other cases the client is cut
// off.

// sentBytes is the hash of the beginning of a body.
type sentBytes struct {
	hash     *maphash.Hash `recycle:"keep"` // survives Reset
	size     int64         // number of bytes hashed
	on       bool          // whether hashing is enabled
	compares bool          // a replacement response is being hashed; the result must equal `want`
	want     uint64
}

// start begins the hash of a response that is being fetched.
func (s *sentBytes) start() {
	if s.hash == nil {
		s.hash = new(maphash.Hash)
	}
	s.hash.Reset()
	s.size, s.on = 0, true
}

// add hashes p, which begins at offset in the body, if p directly follows the bytes hashed so far.
func (s *sentBytes) add(offset int64, p []byte) {
	if s.on && s.size == offset {
		s.hash.Write(p)
		s.size += int64(len(p))
	}
}

// startComparison starts to hash a replacement response, to compare it with the bytes that were already sent.
func (s *sentBytes) startComparison() {
	if !s.compares {
		s.compares, s.want = true, s.hash.Sum64()
	}
	s.start()
}

// endComparison reports whether the replacement response begins with the bytes that the client has already received.
func (s *sentBytes) endComparison() bool {
	s.compares = s.hash.Sum64() != s.want
	return !s.compares
}

// loseObject releases an object whose fetch has failed. Reader.send then looks for another copy.
func (r *Reader) loseObject() {
	b := &r.Body
	r.adoptKey(b.Object)
	b.held.Release()
	b.Object.Release()
	b.Object, b.lost = cachestore.Object{}, true
}

// canCompare reports whether the hash covers all bytes that the client has.
func (b *cacheBody) canCompare() bool {
	return b.sent.on && (b.sent.compares || b.sent.size == b.offset)
}

// compareCopy hashes the beginning of the replacement response. It reports false if the client must wait, or if its
// response was aborted.
func (r *Reader) compareCopy() bool {
	b, s := &r.Body, &r.Body.sent
	for range chunksAtOnce {
		state := b.Object.State()
		part, found := b.Object.Body(s.size)
		p := part.Bytes()
		s.add(s.size, p[:min(int64(len(p)), b.offset-s.size)])
		part.Release()
		switch {
		case s.size == b.offset && s.endComparison():
			return true
		case s.size < b.offset && len(p) > 0:
			continue
		case s.size < b.offset && (state == cachestore.Filling || !found || b.Object.State() == cachestore.Broken):
			r.awaitBody(state, found)
		default:
			r.cutOff()
		}
		return false
	}
	r.schedule()
	return false
}

// findCopy looks up a copy of the lost object. It reports false if the client waits for a copy or is
// cut off.
func (r *Reader) findCopy() bool {
	b, now := &r.Body, r.thread.Loop.Time()
	o, state := r.cache.Store.Find(r.key, now)
	switch {
	case isStored(state) && r.takesCopy(o):
		b.Object, b.lost, b.awaitsCopy = o, false, false
		_, b.held.end = b.wanted(0)
		b.held.at, b.held.ranges = b.offset, 1
		r.join(r.key)
		r.holdMore()
		r.signalFetch()
		return true
	case isStored(state):
		o.Release()
		r.cutOff()
	case r.fetchCopy(now):
	case state != cachestore.Refused || !r.lacksMemory() || !r.fetchDirectly():
		r.cutOff()
	}
	return false
}

// lacksMemory reports whether the store rejected the key's last response because of its size.
func (r *Reader) lacksMemory() bool {
	reason, _, _ := r.cache.Store.Refusal(r.key)
	return httpcache.Reason(reason) == httpcache.Full || httpcache.Reason(reason) == httpcache.TooLarge
}

// takesCopy reports whether the response can continue from another object. If no validator proves that the bytes are
// the same, it starts comparing their hashes.
func (r *Reader) takesCopy(o cachestore.Object) bool {
	b := &r.Body
	head, want := o.Head(), b.length
	text, ok := encodedFields(head)
	if length := o.Length(); !ok || length >= 0 && want >= 0 && length != want {
		return false
	}
	other, _ := httpcache.ReadObject(head[1:])
	fields, ok := readFields(nil, text)
	if !ok || !b.canCompare() {
		return ok && r.combinable() && r.stored.SameBody(r.fields, &other, fields)
	}
	// The copy must be fresh. A personal page often has a lifetime of 0, and so is always stale. A stale copy could
	// therefore be another user's page that merely begins with the same bytes.
	if o.Length() != want || other.TTL(r.thread.Loop.Time()) <= 0 || !r.stored.SameDescription(r.fields, &other, fields) {
		return false
	}
	b.sent.startComparison()
	return true
}

// fetchCopy gets the response once more, or waits for another request that does. It reports false if
// no copy will be stored.
func (r *Reader) fetchCopy(now time.Time) bool {
	b := &r.Body
	if !r.combinable() && !b.canCompare() {
		return false
	}
	b.waits = true
	if !r.awaitsOwnFetch() && !r.restore(now) {
		fill, state := r.thread.cacheWriter(r.cache.Store).Begin(r.key, now)
		switch {
		case fill != nil && (r.failures > 1 || b.awaitsCopy):
			fill.Break()
			return false
		case fill != nil:
			f := r.start(fill, false)
			f.backend, f.forAll = r.backend, true
		case state == cachestore.Refused:
			return false
		case isStored(state):
			// A copy has been stored since the caller's lookup, so look again.
			r.schedule()
		}
		b.awaitsCopy = true
	}
	r.join(r.key)
	return true
}
