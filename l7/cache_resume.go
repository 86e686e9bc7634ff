package l7

import (
	"hash/maphash"
	"time"

	"github.com/cirque-lb/lb/l7/cachestore"
	"github.com/cirque-lb/lb/l7/httpcache"
)

// A client may have a part of a response when its object is lost: the backend closes the connection,
// the worker process that runs the fetch dies, or the object is evicted while the client reads
// nothing. The client then gets the rest from another copy, which is fetched if none is stored. A
// strong validator proves that the copy has the same bytes. Without one, a hash of the bytes that the
// client has read from a fetch is compared with the beginning of the copy: if they are equal, the
// client gets exactly the body of the copy. In all other cases the client is cut off.

// sentBytes is the hash of the beginning of a body.
type sentBytes struct {
	hash     *maphash.Hash // outlives the request
	size     int64         // of the hashed bytes
	on       bool          // bytes are hashed
	compares bool          // the hash is that of a copy, and has to become want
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

// add hashes the bytes at an offset of the body, if they are the next ones.
func (s *sentBytes) add(offset int64, p []byte) {
	if s.on && s.size == offset {
		s.hash.Write(p)
		s.size += int64(len(p))
	}
}

// canCompare reports whether the hash covers all bytes that the client has.
func (b *cacheBody) canCompare() bool {
	return b.sent.on && (b.sent.compares || b.sent.size == b.offset)
}

// compareCopy hashes the beginning of a copy. It reports false if the client waits or is cut off.
func (r *cacheReader) compareCopy() bool {
	b, s := &r.body, &r.body.sent
	for range chunksAtOnce {
		state := b.object.State()
		part, found := b.object.Body(s.size)
		p := part.Bytes()
		s.add(s.size, p[:min(int64(len(p)), b.offset-s.size)])
		part.Release()
		switch {
		case s.size == b.offset && s.hash.Sum64() == s.want:
			s.compares = false
			return true
		case s.size < b.offset && len(p) > 0:
			continue
		case s.size < b.offset && (state == cachestore.Filling && found || b.object.State() == cachestore.Broken):
			r.awaitBody(state, found)
		default:
			r.cutOff()
		}
		return false
	}
	r.schedule()
	return false
}

// unpark looks up the object that the client reads, or a copy. It reports false if the client waits
// for a copy or is cut off.
func (r *cacheReader) unpark() bool {
	now := r.x.thread.loop.Time()
	o, state := r.cache.store.Find(r.key, now)
	switch {
	case isStored(state) && r.continuesWith(o, state):
		r.body.object, r.body.parked, r.body.awaitsCopy = o, 0, false
		return true
	case isStored(state):
		o.Release()
		r.cutOff()
	case !r.fetchCopy(now):
		r.cutOff()
	}
	return false
}

// continuesWith reports whether the client can get the rest of its response from an object.
func (r *cacheReader) continuesWith(o cachestore.Object, state cachestore.State) bool {
	if o.Version() != r.body.parked && !r.takesCopy(o) {
		return false
	}
	return state == cachestore.Filling || r.resumable() || r.hold(o, r.body.length)
}

// takesCopy reports whether another object has the bytes of the response, or may have them. In the
// second case it starts the comparison.
func (r *cacheReader) takesCopy(o cachestore.Object) bool {
	b := &r.body
	head, want := o.Head(), b.length
	text, ok := encodedFields(head)
	if length := o.Length(); !ok || length >= 0 && want >= 0 && length != want {
		return false
	}
	other, _ := httpcache.ReadObject(head[1:])
	fields, ok := readFields(nil, text)
	if !ok || !b.canCompare() {
		return ok && r.stored.SameBody(r.fields, &other, fields)
	}
	// A stale copy may be the response to another user, which only begins in the same way.
	if o.Length() != want || other.TTL(r.x.thread.loop.Time()) <= 0 || !r.stored.SameDescription(r.fields, &other, fields) {
		return false
	}
	if !b.sent.compares {
		b.sent.compares, b.sent.want = true, b.sent.hash.Sum64()
	}
	b.sent.start()
	return true
}

// fetchCopy gets the response once more, or waits for another request that does. It reports false if
// the client can't continue.
func (r *cacheReader) fetchCopy(now time.Time) bool {
	b := &r.body
	if !r.stored.Combinable(r.fields) && !b.canCompare() {
		return false
	}
	b.waits = true
	if !r.restore(now) {
		fill, state := r.x.thread.cacheWriter(r.cache.store).Begin(r.key, now)
		if fill != nil && b.awaitsCopy {
			r.failures++ // the fetch for which the client waited
		}
		switch {
		case fill != nil && r.failures > 1:
			fill.Break()
			return false
		case fill != nil:
			r.start(fill, false, true)
		case state == cachestore.Refused:
			return false
		case isStored(state): // since unpark looked
			r.schedule()
		}
		b.awaitsCopy = true
	}
	r.join(r.key)
	return true
}
