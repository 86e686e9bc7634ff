package l7

import (
	"crypto/rand"
	"encoding/hex"
	"slices"
	"strconv"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/cachestore"
	"github.com/cirque-lb/lb/l7/httpcache"
)

// cacheBody is the part of a stored body that is still to be sent to a request.
type cacheBody struct {
	active bool
	paused bool          // the client takes no more for now
	since  time.Duration // loop time at which it was paused
	object cachestore.Object
	parked uint64 // version of the object, which is not pinned; 0: it is
	offset int64
	end    int64 // -1: the fetch has not ended, and the length is unknown

	length     int64 // of the stored body
	answer     httpcache.Answer
	next       int         // index of the next range of a multipart response
	boundary   string      // "": the response has one part
	text       []byte      // what precedes a part
	fetched    int64       // offset of the last slice that this request fetched
	tries      int         // to fetch that slice from the backend
	restored   bool        // it was read from a disk
	waits      bool        // for progress of the fetch
	awaitsCopy bool        // that another fetch brings, see cache_resume.go
	sent       sentBytes   // of a response without a strong validator, while it is fetched
	held       []heldSlice // see cacheReader.hold
	heldAt     int         // the place in held of the last piece
	copied     []byte      // for filters, which may change bytes in place
}

func (b *cacheBody) release() {
	if b.active {
		b.active = false
		b.releaseHeld()
		if b.parked == 0 {
			b.object.Release()
		}
	}
}

const (
	// cacheChunk is how much of a body the exchange gets at once. A client that reads
	// slowly has at most so much of it in the heap.
	cacheChunk = 64 << 10
	// chunksAtOnce bounds how long one body keeps the loop busy.
	chunksAtOnce = 8
	// maxLead is how far a range may be ahead of the fetch that it waits for, and how far
	// the fetch of a body above the limit may be ahead of its slowest reader.
	maxLead = 4 << 20
)

// serve sends a stored response whose head load has copied. It releases o when the body is
// sent.
func (r *cacheReader) serve(o cachestore.Object, state cachestore.State, now time.Time) bool {
	x := r.x
	length := o.Length()
	if length < 0 && state == cachestore.Whole {
		length = o.Size()
	}
	answer := r.stored.Answer(&r.query, r.fields, length)
	if ranges := answer.Ranges(); state == cachestore.Filling && (len(ranges) > 0 && ranges[0].Offset > o.Size()+maxLead ||
		length < 0 && o.Size() > r.cache.limit) || r.exceeds(&answer, length) {
		o.Release()
		return r.pass(httpcache.TooLarge)
	}
	if state == cachestore.Whole && r.needsAll(&answer, length) {
		if r.restoreSlice(o, now) {
			o.Release()
			return true
		}
		if !r.hold(o, length) {
			return r.refetch(o, now)
		}
	}
	r.letGo()
	r.result = r.finalResult()
	r.buildHead(&answer, length, now)
	if x.fromNode != nil {
		from := len(r.text)
		r.text = strconv.AppendInt(r.text, max((x.session.Start.Sub(o.Fetched())+time.Millisecond-1).Milliseconds(), 0), 10)
		r.response.Header.Add(nodeField, r.textFrom(from))
	}
	x.upstream = r
	if r.query.Method == "HEAD" || length == 0 || answer.Status == 304 || answer.Status == 416 {
		o.Release()
		x.upstreamHead(&r.response, true)
		return true
	}
	r.body.active, r.body.object, r.body.length = true, o, length
	r.body.offset, r.body.end, r.body.answer = 0, length, answer
	if ranges := answer.Ranges(); len(ranges) == 1 {
		r.body.offset, r.body.end = ranges[0].Offset, ranges[0].Offset+ranges[0].Length
	} else if len(ranges) > 1 {
		r.body.end = 0 // each part sets it
	}
	if state == cachestore.Filling {
		r.readAlong()
	}
	number := x.serial
	if x.upstreamHead(&r.response, false); x.serial == number && !x.finished && x.upstream == r {
		r.send()
	}
	return true
}

// readAlong prepares the request for a body that is being fetched.
func (r *cacheReader) readAlong() {
	r.join(r.key) // the fetch must not be far ahead of its readers
	if len(r.body.answer.Ranges()) == 0 && r.stored.Lifetime > 0 && !r.stored.Combinable(r.fields) {
		r.body.sent.start()
	}
}

// finalResult returns how the cache handled the request.
func (r *cacheReader) finalResult() cacheResult {
	switch {
	case r.result != cacheNone:
		return r.result
	case r.confirmed:
		return cacheRefreshed
	case r.forward != httpcache.NotForwarded:
		return cacheMiss
	case r.waited:
		return cacheJoined
	}
	return cacheHit
}

// buildHead builds the response's head from the stored fields.
func (r *cacheReader) buildHead(a *httpcache.Answer, length int64, now time.Time) {
	h := r.response.Header[:0]
	switch a.Status {
	case 304:
		h = httpcache.AppendNotModified(h, r.fields)
	case 416:
		h = httpcache.AppendUnsatisfied(h, r.fields)
	default:
		h = append(h, r.fields...)
	}
	h = append(h, r.unshared...)
	r.response = Response{Status: a.Status, Version: HTTP11, Length: length}
	switch ranges := a.Ranges(); {
	case a.Status == 416:
		from := len(r.text)
		r.text = httpcache.AppendContentRange(r.text, httpcache.ByteRange{}, length)
		h.Add("Content-Range", r.textFrom(from))
		r.response.Length = 0
	case len(ranges) == 1:
		from := len(r.text)
		r.text = httpcache.AppendContentRange(r.text, ranges[0], length)
		h.Add("Content-Range", r.textFrom(from))
		r.response.Length = ranges[0].Length
	case len(ranges) > 1:
		r.response.Length = r.startMultipart(ranges, h.Get("content-type"), length)
		h.Set("Content-Type", "multipart/byteranges; boundary="+r.body.boundary)
	}
	if age := r.stored.Age(now); age > 0 || r.result == cacheHit || r.result == cacheStale {
		from := len(r.text)
		r.text = strconv.AppendInt(r.text, age, 10)
		h.Add("Age", r.textFrom(from))
	}
	if r.cache.settings.Status {
		h.Add("Cache-Status", r.status(&httpcache.CacheStatus{HasTTL: true, TTL: r.stored.TTL(now), Stored: r.result == cacheMiss}))
	}
	r.response.Header = h
}

// startMultipart chooses the boundary of a multipart response and returns its length.
func (r *cacheReader) startMultipart(ranges []httpcache.ByteRange, contentType string, length int64) int64 {
	var random [16]byte
	rand.Read(random[:]) // never fails (crypto/rand)
	b := &r.body
	b.boundary, b.next = hex.EncodeToString(random[:]), 0
	b.text = httpcache.AppendPartsEnd(b.text[:0], b.boundary)
	total := int64(len(b.text))
	for _, part := range ranges {
		b.text = httpcache.AppendPart(b.text[:0], b.boundary, contentType, part, length)
		total += int64(len(b.text)) + part.Length
	}
	return total
}

// textFrom returns the end of r.text as a string, which is valid as long as the response.
func (r *cacheReader) textFrom(from int) string {
	return unsafe.String(unsafe.SliceData(r.text[from:]), len(r.text)-from)
}

// cacheName is the name of this cache in the field Cache-Status.
const cacheName = "edge"

// status returns the value of Cache-Status.
func (r *cacheReader) status(s *httpcache.CacheStatus) string {
	s.Name, s.Forward, s.Detail = cacheName, r.forward, r.reason
	if r.x.fromNode != nil {
		s.Name = ownerName
	}
	switch r.result {
	case cacheHit, cacheStale:
		s.Forward = httpcache.NotForwarded
	case cacheRefreshed:
		s.Forward, s.ForwardStatus = httpcache.ForwardStale, 304
	case cacheJoined:
		s.Forward, s.Collapsed = httpcache.ForwardURIMiss, true
	}
	from := len(r.text)
	r.text = s.Append(r.text)
	return r.textFrom(from)
}

// send continues the body until the client has enough for now, or the fetch has no more.
func (r *cacheReader) send() {
	x, b, number := r.x, &r.body, r.x.serial
	for range chunksAtOnce {
		if b.paused || b.parked != 0 && !r.unpark() || b.sent.compares && !r.compareCopy() {
			return
		}
		if b.boundary != "" && b.offset == b.end {
			if r.sendSeparator(); x.serial != number || x.finished || x.upstream != r {
				return
			}
			continue
		}
		state := b.object.State() // before the size: the size of a whole object is final
		if b.end < 0 && state == cachestore.Whole {
			b.end = b.object.Size()
		}
		if b.offset == b.end {
			r.letGo()
			x.upstreamBody(nil, true)
			return
		}
		part, found := b.piece()
		p := part.Bytes()
		if len(p) == 0 {
			r.awaitBody(state, found)
			return
		}
		if b.end >= 0 {
			p = p[:min(int64(len(p)), b.end-b.offset)]
		}
		if state == cachestore.Whole && r.sendFile(part, len(p)) {
			part.Release()
			continue
		}
		p = p[:min(len(p), cacheChunk)]
		if state != cachestore.Whole {
			b.sent.add(b.offset, p)
		}
		b.offset += int64(len(p))
		last := b.offset == b.end && b.boundary == ""
		if x.filtersResponseBody() {
			b.copied = append(b.copied[:0], p...)
			p = b.copied
		}
		if last {
			r.letGo()
		}
		x.upstreamBody(p, last)
		part.Release()
		if last || x.serial != number || x.finished || x.upstream != r {
			return
		}
	}
	r.schedule()
}

// continueBody sends what a fetch has brought. The request leaves the flight if it does not
// need its fetch any more.
func (r *cacheReader) continueBody() {
	w := r.flight
	r.body.waits = false
	r.send()
	if b := &r.body; r.flight == w && b.active && !b.waits && (b.parked != 0 || b.object.State() != cachestore.Filling || w.key != string(r.key)) {
		w.leave(r)
	}
}

// sendSeparator sends what precedes the next part of a multipart response, or its end.
func (r *cacheReader) sendSeparator() {
	b := &r.body
	ranges := b.answer.Ranges()
	if b.next == len(ranges) {
		b.text = httpcache.AppendPartsEnd(b.text[:0], b.boundary)
		r.letGo()
		r.x.upstreamBody(b.text, true)
		return
	}
	part := ranges[b.next]
	b.next++
	b.offset, b.end = part.Offset, part.Offset+part.Length
	b.text = httpcache.AppendPart(b.text[:0], b.boundary, Header(r.fields).Get("content-type"), part, b.length)
	r.x.upstreamBody(b.text, false)
}

// awaitBody waits for more of a body that is being fetched, continues with a copy after a failed
// fetch, or fetches a slice that is not stored. If none of this is possible, it aborts the response,
// so that it does not look complete.
func (r *cacheReader) awaitBody(state cachestore.State, found bool) {
	r.body.waits = true
	switch {
	case r.body.object.State() == cachestore.Broken: // maybe since state was read
		r.failures++
		r.park()
		r.schedule()
		return
	case state == cachestore.Filling && found:
		r.join(r.key)
		return
	case isStored(state) && !found && r.fetchSlice():
		return
	case state == cachestore.Whole:
		r.cache.forget(r.x.thread, r.key, r.x.thread.loop.Time(), httpcache.None)
	}
	r.cutOff()
}

// cutOff aborts a response of which the client has a part.
func (r *cacheReader) cutOff() {
	x := r.x
	r.letGo()
	x.upstreamFailed(&Error{Status: 502, Source: FromUpstream, Reason: lb.UpstreamReset, Sent: true})
}

// schedule continues later in this turn of the loop, after others.
func (r *cacheReader) schedule() {
	if !r.scheduled {
		r.scheduled = true
		r.x.thread.loop.Later(r)
	}
}

// RunLater continues the body.
func (r *cacheReader) RunLater() {
	r.scheduled = false
	if r.x != nil && r.x.upstream == r && r.body.active {
		r.send()
	}
}

// The methods of upstream. The request has no body, and its head is known.

func (r *cacheReader) sendHead(*Request, bool) {}
func (r *cacheReader) sendBody([]byte, bool)   {}
func (r *cacheReader) sendTrailers(Header)     {}
func (r *cacheReader) buffered() int           { return 0 }

func (r *cacheReader) pauseBody() {
	r.body.paused, r.body.since = true, r.x.thread.loop.Now()
}

func (r *cacheReader) resumeBody() {
	r.body.paused = false
	if r.body.active {
		r.schedule()
	} else if f := r.ownFetch(); f != nil {
		f.resume()
	}
}

func (r *cacheReader) abort() { r.letGo() }

// relay gives the request a response that is not stored, directly from the fetch.
func (r *cacheReader) relay(res *Response, reason httpcache.Reason, end bool) {
	if r.x.fromNode != nil {
		r.pass(reason)
		return
	}
	if r.flight != nil {
		r.flight.leave(r)
	}
	r.result, r.reason = cacheMiss, reason
	r.text = slices.Grow(r.text[:0], res.Header.size()+roomForStatus)
	h := r.response.Header[:0]
	for i := range res.Header {
		from := len(r.text)
		r.text = append(append(r.text, res.Header[i].Name...), res.Header[i].Value...)
		text := r.textFrom(from)
		h = append(h, Field{Name: text[:len(res.Header[i].Name)], Value: text[len(res.Header[i].Name):]})
	}
	if r.cache.settings.Status {
		h.Add("Cache-Status", r.status(&httpcache.CacheStatus{}))
	}
	r.response = Response{Status: res.Status, Version: res.Version, Header: h, Length: res.Length}
	r.x.upstreamHead(&r.response, end)
}
