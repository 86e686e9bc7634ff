package cache

import (
	"math"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// A large body is stored in slices, which the store can evict one by one. That must not break a response that has
// begun, because the backend may not send the same bytes again. So a request pins all the slices that it needs before
// it sends the head, and releases each one once the client has it. If the body is still being fetched, the request pins
// the slices as they arrive.
//
// If slices are missing, the request loads them first, fetches the whole response again, or bypasses the cache. For a
// long range, or a large file on a disk, loading everything first would delay the first byte too long. Only these
// responses load slices after their head is sent, and they need a strong validator to do so.
//
// A fetch keeps pace with its fastest reader, so a slower reader could pin more and more slices. That reader stops
// pinning at a limit (see pinsEnough). It later uses the slices that are still stored, and fetches the rest itself.

const (
	// maxPreload and maxDiskPreload limit how many slices a request loads from the backend and from a disk,
	// respectively, before it sends the response head.
	maxPreload     = 8
	maxDiskPreload = 64

	// renewEvery is how often the readers of a running fetch renew their leases.
	renewEvery = cachestore.LeaseTime / 8
)

// heldBody holds the pinned pieces of a body, in the order in which the client gets them.
type heldBody struct {
	pieces []heldPiece
	first  int // index of the first piece that has not been released

	at, end int64 // next offset and end of the range being pinned
	ranges  int   // index of the next requested range to pin
	done    bool  // no more pieces will be pinned
	gaps    bool  // some pieces are not pinned

	counts  *pinCounts // the counters of pinned segments per client; nil until the first pin
	network networkIndex
	head    int   // segment that holds the object's head
	charged int32 // number of segments charged to the client
	adds    bool  // this response has pinned a segment that no other response had pinned
}

type heldPiece struct {
	start, end int64
	part       cachestore.Slice
	// charged is set if releasing this piece lowers the client's count of pinned segments. When consecutive pieces lie
	// in the same segment, that segment is counted once, and only the last piece is marked as charged.
	charged bool
}

// pinAndBegin pins the bytes of the response, and then begins to send it. It returns false if the request bypasses the
// cache.
func (r *Reader) pinAndBegin(now time.Time) bool {
	b := &r.Body
	state := b.Object.State()
	if state == cachestore.Filling && !r.readsOwnFetch() && !b.Object.MarkRead(now) {
		return r.pass(httpcache.Full)
	}
	missing := r.hold()
	switch {
	case b.held.adds && r.pinsTooMuch(b.held.charged), missing && state != cachestore.Whole:
		return r.pass(httpcache.Full)
	case missing:
		return r.preload(now)
	}
	r.begin(now)
	return true
}

// hold pins further pieces of the body. It reports whether it stopped at a piece that is not stored.
func (r *Reader) hold() (missing bool) {
	b, h := &r.Body, &r.Body.held
	if h.counts == nil && !h.done {
		h.counts, h.network, h.head = &r.thread.cache.Memory.Pinned, r.network(), b.Object.Segment()
		h.charge(h.head)
	}
	for !h.done {
		if h.at == h.end || b.Object.State() == cachestore.Whole && h.at >= b.Object.Size() {
			h.at, h.end = b.wanted(h.ranges)
			h.done = h.at == h.end
			h.ranges++
			continue
		}
		if b.active && r.pinsEnough() {
			break
		}
		part, found := b.Object.Body(h.at)
		if len(part.Bytes()) == 0 {
			return !found
		}
		h.add(part)
	}
	return false
}

// pinsEnough reports whether the request should stop pinning pieces for now. This concerns only a request that lags
// behind another reader of the same fetch. It stops in either of two cases:
//   - Its client has used up its share of the memory.
//   - It has pinned too many bytes, and the response has a validator with which it can fetch the rest later.
func (r *Reader) pinsEnough() bool {
	b := &r.Body
	pinned := b.held.at - b.offset
	if pinned <= cachestore.SliceSize || !b.isBehind() {
		return false
	}
	return r.pinsTooMuch(0) || pinned > max(maxLead, r.cache.limit) && r.combinable()
}

// isBehind reports whether another reader of the fetch is more than one slice ahead of this one.
func (b *cacheBody) isBehind() bool { return b.Object.Lead()-b.offset > cachestore.SliceSize }

// add appends the piece that begins at h.at.
func (h *heldBody) add(part cachestore.Slice) {
	start := h.at
	h.at = min(start+int64(len(part.Bytes())), h.end)
	switch n := len(h.pieces); {
	case n == h.first || h.pieces[n-1].part.Segment() != part.Segment():
		h.charge(part.Segment())
	case h.pieces[n-1].end == start && h.pieces[n-1].part.Extend(part):
		h.pieces[n-1].end = h.at
		return
	default:
		h.pieces[n-1].charged = false
	}
	h.pieces = append(h.pieces, heldPiece{start, h.at, part, true})
}

// holdMore pins the pieces that a fetch has brought since the response began.
func (r *Reader) holdMore() {
	if b := &r.Body; !b.lost && r.hold() {
		b.held.done, b.held.gaps = true, true
		if r.readsOwnFetch() {
			// A piece is missing, so this request has stopped pinning, and the fetch will no longer wait for it. Detach
			// the request, so that it does not keep the fetch running.
			r.leaveFetch()
		}
	}
}

// wanted returns the bounds of the i-th range of the response. If there is no such range, start equals end.
func (b *cacheBody) wanted(i int) (start, end int64) {
	switch ranges := b.answer.Ranges(); {
	case i < len(ranges):
		return ranges[i].Offset, ranges[i].Offset + ranges[i].Length
	case i == 0:
		return 0, math.MaxInt64
	}
	return 0, 0
}

// charge counts a pinned segment against the client's share of the memory.
func (h *heldBody) charge(segment int) {
	h.charged++
	h.adds = h.counts.pin(h.network, segment) || h.adds
}

func (h *heldBody) releasePiece(p *heldPiece) {
	if p.charged {
		h.charged--
		h.counts.unpin(h.network, p.part.Segment())
	}
	p.part.Release()
}

// preload waits for the next missing slice before the response begins. It returns false if the request bypasses the
// cache.
func (r *Reader) preload(now time.Time) bool {
	b := &r.Body
	if !b.preloading && !r.planPreload() || r.replaced {
		return r.refetch(now)
	}
	b.preloading = true
	if start, _ := b.Object.Bounds(b.held.at); !b.slice.is(start) {
		b.preloads--
		if b.preloads < 0 && r.resumable() {
			b.held.done, b.held.gaps = true, true
			r.begin(now)
			return true
		}
	}
	key := r.loadSlice(b.held.at)
	if key == nil {
		return r.pass(httpcache.Full)
	}
	r.waitFor(key)
	return true
}

// planPreload decides how many slices to load before the response head is sent. It reports false if the whole response
// has to be fetched again.
func (r *Reader) planPreload() bool {
	b := &r.Body
	onDisk, absent := r.countMissing()
	if absent > 0 && (!r.resumable() || !r.wantsPart() && absent > min(maxPreload, int(b.length/cachestore.SliceSize)/4)) {
		return false
	}
	r.replaced = false
	// If many slices are missing, load just one. That is enough to prove that the backend still has this version.
	b.preloads = 1
	if absent <= maxPreload && onDisk <= maxDiskPreload {
		// Load all missing slices, and allow for a few more being evicted in the meantime.
		b.preloads = absent + onDisk + maxPreload
	}
	return true
}

// countMissing counts the slices that are needed for the response but are not in memory.
func (r *Reader) countMissing() (onDisk, absent int) {
	b := &r.Body
	for i, at, end := b.held.ranges, b.held.at, b.held.end; at != end; i++ {
		for ; at < min(end, b.length); _, at = b.Object.Bounds(at) {
			part, found := b.Object.Body(at)
			part.Release()
			switch {
			case found:
			case r.cache.Store.OnDisk(b.Object.SliceKey(at)):
				onDisk++
			default:
				absent++
			}
		}
		at, end = b.wanted(i)
	}
	return onDisk, absent
}

// refetch removes the response that the request has found, and fetches it again.
func (r *Reader) refetch(now time.Time) bool {
	if r.incomplete {
		return r.pass(httpcache.Full)
	}
	version := r.Body.Object.Version()
	r.releaseAll()
	r.incomplete, r.result, r.confirmed, r.updated = true, telemetry.CacheNone, false, nil
	r.cache.Forget(r.thread, r.key, version, now, httpcache.None)
	return r.lookUp()
}

// combinable reports whether the stored response has a validator that can prove that another response has the same
// bytes. A strong ETag is not always enough: a server that compresses on the fly may send the same ETag with different
// bytes.
func (r *Reader) combinable() bool {
	return r.stored.Combinable(r.fields) && (r.length >= 0 || !l7.Header(r.fields).Has("content-encoding"))
}

// resumable reports whether the backend can be asked to send a part of the response again.
func (r *Reader) resumable() bool {
	return r.Body.length >= 0 && r.combinable() && httpfield.EqualFold(l7.Header(r.fields).Get("accept-ranges"), "bytes")
}

// signalFetch is the flow control for a body that the request reads while it is being fetched. It tells the fetch how
// far the request has read, and that the body is still wanted.
//
// A fetch that runs ahead of all its readers makes them pin more and more memory. signalFetch pauses such a fetch if
// the body has outgrown the size limit, or if the client has used up its share of the memory.
func (r *Reader) signalFetch() {
	b, l := &r.Body, r.thread.Loop
	if !b.active || b.lost || b.held.done || b.Object.State() != cachestore.Filling {
		return
	}
	o, now := b.Object, l.Time()
	o.Reach(b.offset)
	follows, outgrown, unread := !r.readsOwnFetch(), o.Size() > r.cache.limit, o.Size()-o.Lead()
	if follows {
		o.MarkRead(now)
	}
	paused := b.pausesFetch
	b.pausesFetch = outgrown && unread > maxLead || unread > cachestore.SliceSize && !b.isBehind() && r.pinsTooMuch(0)
	if b.pausesFetch {
		o.Pause(now)
	} else if paused {
		o.Resume()
	}
	if w := r.flight; w != nil && (follows || outgrown || b.pausesFetch) && !w.renewal.Armed() {
		l.Set(&w.renewal, renewEvery, w)
	}
}

// piece returns the stored bytes at the offset, as cachestore.Object.Body does.
func (b *cacheBody) piece() (part cachestore.Slice, found bool) {
	if h := &b.held; h.first < len(h.pieces) {
		if p := &h.pieces[h.first]; p.start <= b.offset && b.offset < p.end {
			return p.part.From(b.offset - p.start), true
		}
	}
	return b.Object.Body(b.offset)
}

// sent is called when the body has been sent up to offset. It releases the oldest pinned piece if that piece ends
// there.
func (h *heldBody) sent(offset int64) {
	if h.first == len(h.pieces) || h.pieces[h.first].end != offset {
		return
	}
	h.releasePiece(&h.pieces[h.first])
	h.first++
	// Drop the released pieces from the list, so that the list does not grow forever for an endless body.
	if h.first*2 > len(h.pieces) {
		h.pieces, h.first = append(h.pieces[:0], h.pieces[h.first:]...), 0
	}
}

// maxKeptPieces is the largest capacity at which a list of pieces is kept for reuse.
const maxKeptPieces = 64

// Release releases all pieces.
func (h *heldBody) Release() {
	for i := h.first; i < len(h.pieces); i++ {
		h.releasePiece(&h.pieces[i])
	}
	if h.counts != nil {
		h.counts.unpin(h.network, h.head)
	}
	*h = (heldBody{pieces: h.pieces[:0]})
	if cap(h.pieces) > maxKeptPieces {
		h.pieces = nil
	}
}
