package cache

import (
	"crypto/rand"
	"encoding/hex"
	"slices"
	"strconv"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// cacheBody is the part of a stored body that is still to be sent to a request.
type cacheBody struct {
	active bool // the head was sent
	paused bool // the client cannot accept more for now
	Object cachestore.Object
	offset int64
	end    int64 // -1 while the length is unknown

	length   int64 // length of the stored body
	answer   httpcache.Answer
	next     int    // index of the next range of a multipart response
	boundary string // empty unless the response is multipart
	text     []byte // the multipart header that precedes a part
	waits    bool   // waiting for a fetch to make progress

	// See hold.go.
	held        heldBody
	preloading  bool // the response head is held back until missing slices are loaded
	preloads    int  // how many more slices to wait for
	pausesFetch bool
	slice       sliceLoad

	// See resume.go and direct.go.
	lost       bool // the fetch of the object has failed, and the object is released
	awaitsCopy bool // waiting for another fetch to store a copy
	// sent hashes the bytes sent so far, while a response without a strong validator is being fetched.
	sent   sentBytes
	direct directBody
}

func (b *cacheBody) Release() {
	if b.held.ranges > 0 {
		b.held.Release()
	}
	b.Object.Release()
	b.Object, b.active, b.preloading, b.slice = cachestore.Object{}, false, false, sliceLoad{}
}

const (
	// cacheChunk is how many body bytes the exchange gets at once. It bounds the heap memory that a slow client takes.
	cacheChunk = 64 << 10
	// chunksAtOnce bounds how long one body keeps the loop busy.
	chunksAtOnce = 8
	// maxLead limits the distance in bytes between a fetch and its readers, in both directions:
	//   - If a requested range begins further ahead of a running fetch, the request bypasses the cache.
	//   - If the fetch of an oversized body gets further ahead of its fastest reader, the fetch pauses.
	maxLead = 4 << 20
)

// serve sends a stored response, after Reader.load has copied its head. It releases o once the body is sent. It returns
// false if the request bypasses the cache.
func (r *Reader) serve(o cachestore.Object, state cachestore.State, now time.Time) bool {
	b := &r.Body
	b.Object, b.length = o, o.Length()
	if b.length < 0 && state == cachestore.Whole {
		b.length = o.Size()
	}
	b.answer = r.stored.Answer(&r.query, r.fields, b.length)
	switch ranges := b.answer.Ranges(); {
	case r.exceeds(&b.answer, b.length), state != cachestore.Whole && b.length < 0 && o.Size() > r.cache.limit:
		return r.pass(httpcache.TooLarge)
	case state != cachestore.Whole && (len(ranges) > 1 || len(ranges) == 1 && ranges[0].Offset > o.Size()+maxLead):
		return r.pass(httpcache.TooLarge)
	case !r.sendsBody():
	// This client wants the whole body, but the stored one was assembled from range responses. Servers do not compress
	// those, whereas they might compress the whole body for this client. So fetch it again.
	case o.InParts() && !r.wantsPart() && len(r.vary.names) > 0:
		return r.refetch(now)
	case state != cachestore.Whole || b.length > cacheChunk || !o.InOnePiece():
		return r.pinAndBegin(now)
	}
	b.held.done = true
	r.begin(now)
	return true
}

// sendsBody reports whether the client gets bytes of the stored body.
func (r *Reader) sendsBody() bool {
	b := &r.Body
	return r.query.Method != "HEAD" && b.length != 0 && b.answer.Status != 304 && b.answer.Status != 416
}

// begin sends the head, and the first part of the body.
func (r *Reader) begin(now time.Time) {
	x, b := r.x, &r.Body
	if r.flight != nil {
		r.flight.leave(r)
	}
	r.result, r.failures, r.replaced = r.finalResult(), 0, false
	r.buildHead(&b.answer, b.length, now)
	if r.fromNode != nil {
		r.describeToNode()
	}
	x.Upstream = r
	if !r.sendsBody() {
		r.releaseAll()
		x.UpstreamHead(&r.response, true)
		return
	}
	b.active, b.preloading, b.offset, b.end = true, false, 0, b.length
	if ranges := b.answer.Ranges(); len(ranges) == 1 {
		b.offset, b.end = b.wanted(0)
	} else if len(ranges) > 1 {
		b.end = 0 // set later, as each part of the multipart response begins
	}
	if !b.held.done {
		r.readAlong()
	}
	number := x.Serial
	x.UpstreamHead(&r.response, false)
	if x.Serial == number && !x.Finished && x.Upstream == r {
		r.send()
	}
}

// readAlong prepares the request for a body that is being fetched.
func (r *Reader) readAlong() {
	r.join(r.key)
	r.signalFetch()
	needsHash := !r.combinable() && !l7.Header(r.fields).Has("content-encoding")
	if r.Body.offset == 0 && r.stored.Lifetime > 0 && needsHash {
		r.Body.sent.start()
	}
}

// finalResult returns how the cache handled the request.
func (r *Reader) finalResult() telemetry.CacheResult {
	switch {
	case r.result != telemetry.CacheNone:
		return r.result
	case r.confirmed:
		return telemetry.CacheRefreshed
	case r.forward != httpcache.NotForwarded:
		return telemetry.CacheMiss
	case r.waited:
		return telemetry.CacheJoined
	}
	return telemetry.CacheHit
}

// buildHead builds the response's head from the stored fields.
func (r *Reader) buildHead(a *httpcache.Answer, length int64, now time.Time) {
	h, fields := r.response.Header[:0], r.fields
	if r.updated != nil {
		fields = r.updated
	}
	switch a.Status {
	case 304:
		h = httpcache.AppendConfirmed(h, &r.query, fields)
	case 416:
		h = httpcache.AppendUnsatisfied(h, fields)
	default:
		h = append(h, fields...)
	}
	h = append(h, r.unshared...)
	r.response = l7.Response{Status: a.Status, Version: l7.HTTP11, Length: length}
	switch ranges := a.Ranges(); {
	case a.Status == 304:
		r.response.Length = -1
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
		h.Set("Content-Type", "multipart/byteranges; boundary="+r.Body.boundary)
	}
	if age := r.stored.Age(now); age > 0 || r.result == telemetry.CacheHit || r.result == telemetry.CacheStale {
		from := len(r.text)
		r.text = strconv.AppendInt(r.text, age, 10)
		h.Add("Age", r.textFrom(from))
	}
	if r.cache.settings.Status {
		h.Add("Cache-Status",
			r.status(&httpcache.CacheStatus{HasTTL: true, TTL: r.stored.TTL(now), Stored: r.result == telemetry.CacheMiss}))
	}
	r.response.Header = h
	r.cache.protectDroppedCookies(r.x.Session.Request, &r.response)
}

// startMultipart chooses the boundary of a multipart response. It returns the length of the whole body.
func (r *Reader) startMultipart(ranges []httpcache.ByteRange, contentType string, length int64) int64 {
	var random [16]byte
	rand.Read(random[:]) // never fails (crypto/rand)
	b := &r.Body
	b.boundary, b.next = hex.EncodeToString(random[:]), 0
	b.text = httpcache.AppendPartsEnd(b.text[:0], b.boundary)
	total := int64(len(b.text))
	for _, part := range ranges {
		b.text = httpcache.AppendPart(b.text[:0], b.boundary, contentType, part, length)
		total += int64(len(b.text)) + part.Length
	}
	return total
}

// textFrom returns r.text[from:] as a string, without copying. The string is valid for as long as the response is.
func (r *Reader) textFrom(from int) string {
	return unsafe.String(unsafe.SliceData(r.text[from:]), len(r.text)-from)
}

// cacheName is the name of this cache in the field Cache-Status.
const cacheName = "edge"

// status returns the value of Cache-Status.
func (r *Reader) status(s *httpcache.CacheStatus) string {
	s.Name, s.Forward, s.Detail = cacheName, r.forward, r.reason
	if r.fromNode != nil {
		s.Name = ownerName
	}
	switch r.result {
	case telemetry.CacheHit, telemetry.CacheStale:
		s.Forward = httpcache.NotForwarded
	case telemetry.CacheRefreshed:
		s.Forward, s.ForwardStatus = httpcache.ForwardStale, 304
	case telemetry.CacheJoined:
		s.Forward, s.Collapsed = httpcache.ForwardURIMiss, true
	}
	from := len(r.text)
	r.text = s.Append(r.text)
	return r.textFrom(from)
}

// send sends more of the body. It stops when the client cannot accept more, or when the next bytes have not been
// fetched yet.
func (r *Reader) send() {
	x, number := r.x, r.x.Serial
	for range chunksAtOnce {
		more := !r.Body.paused && r.sendPiece()
		if x.Serial != number || x.Finished || x.Upstream != r {
			return
		}
		if !more {
			r.signalFetch()
			return
		}
	}
	r.signalFetch()
	r.schedule()
}

// sendPiece sends the next piece of the body. It returns false if the caller must stop sending, because the response
// has ended or no bytes are available yet.
func (r *Reader) sendPiece() bool {
	b := &r.Body
	switch {
	case b.direct.on && b.offset >= b.direct.from:
		return r.sendBuffered()
	case b.lost && !r.findCopy(), b.sent.compares && !r.compareCopy():
		return false
	case b.boundary != "" && b.offset == b.end:
		r.sendSeparator()
		return true
	}
	state := b.Object.State() // load the state before the size, because the size is final only once the state is Whole
	if b.end < 0 && state == cachestore.Whole {
		b.end = b.Object.Size()
	}
	if b.offset == b.end {
		r.releaseAll()
		r.x.UpstreamBody(nil, true)
		return false
	}
	if !b.held.done {
		r.holdMore()
	}
	part, found := b.piece()
	if len(part.Bytes()) == 0 {
		r.awaitBody(state, found)
		return false
	}
	r.sendPart(part, state == cachestore.Whole)
	part.Release()
	return true
}

// sendPart sends the client some or all of `part`, which holds the stored bytes at the current offset.
func (r *Reader) sendPart(part cachestore.Slice, whole bool) {
	x, b, p := r.x, &r.Body, part.Bytes()
	if b.end >= 0 {
		p = p[:min(int64(len(p)), b.end-b.offset)]
	}
	hashes := b.sent.on && (!b.held.done || b.held.gaps)
	if whole && !hashes && r.sendFile(part, len(p)) {
		b.held.sent(b.offset)
		return
	}
	p = p[:min(len(p), cacheChunk)]
	if hashes {
		b.sent.add(b.offset, p)
	}
	b.offset += int64(len(p))
	b.held.sent(b.offset)
	last := b.offset == b.end && b.boundary == ""
	if last {
		r.releaseAll()
	}
	x.UpstreamBody(p, last)
}

// continueBody pins and sends the bytes that a fetch has brought. The request leaves the flight if it
// does not need its fetch any more.
func (r *Reader) continueBody() {
	w, b, serial := r.flight, &r.Body, r.serial
	b.waits = false
	// Read the state before calling holdMore. If the body is complete now, holdMore is sure to see all its slices.
	whole := !b.lost && b.Object.State() == cachestore.Whole
	r.holdMore()
	r.send()
	if r.serial == serial && r.flight == w && b.active && !b.waits &&
		(whole || b.lost || b.held.done || b.Object.State() == cachestore.Broken) {
		w.leave(r)
	}
}

// sendSeparator sends the header of the next part of a multipart response, or the closing boundary.
func (r *Reader) sendSeparator() {
	b := &r.Body
	ranges := b.answer.Ranges()
	if b.next == len(ranges) {
		b.text = httpcache.AppendPartsEnd(b.text[:0], b.boundary)
		r.releaseAll()
		r.x.UpstreamBody(b.text, true)
		return
	}
	part := ranges[b.next]
	b.next++
	b.offset, b.end = part.Offset, part.Offset+part.Length
	b.text = httpcache.AppendPart(b.text[:0], b.boundary, l7.Header(r.fields).Get("content-type"), part, b.length)
	r.x.UpstreamBody(b.text, false)
}

// awaitBody is called when the next bytes of the body are not in memory:
//   - If the fetch has failed, the request looks for another copy of the response.
//   - If the fetch is still running, the request waits for it.
//   - If a slice is missing, the request loads it.
//
// As a last resort, the request fetches the rest directly. If that is impossible too, the response is aborted, so that
// the client does not mistake it for a complete one.
func (r *Reader) awaitBody(state cachestore.State, found bool) {
	b := &r.Body
	b.waits = true
	switch {
	case b.Object.State() == cachestore.Broken: // check again: the fetch may have failed after the caller read state
		r.failures++
		r.loseObject()
		r.schedule()
		return
	case state == cachestore.Filling && found:
		r.join(r.key)
		return
	case !found && !b.sent.compares:
		if key := r.loadSlice(b.offset); key != nil {
			r.join(key)
			return
		}
	}
	if r.replaced || !r.fetchDirectly() {
		r.cutOff()
	}
}

// cutOff aborts a response that the client has received in part.
func (r *Reader) cutOff() {
	x := r.x
	r.releaseAll()
	x.UpstreamFailed(&l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamReset, Sent: true})
}

// schedule queues r.RunLater for later in this turn of the loop, so that other work can run first.
func (r *Reader) schedule() {
	if !r.scheduled {
		r.scheduled = true
		r.thread.Loop.Later(r)
	}
}

// RunLater continues the body.
func (r *Reader) RunLater() {
	r.scheduled = false
	if r.x != nil && r.x.Upstream == r && r.Body.active {
		r.send()
	}
}

// The methods of engine.Upstream. They have little to do, because the request has no body and its head is already
// known.

func (r *Reader) SendHead(*l7.Request, bool) {}
func (r *Reader) SendBody([]byte, bool)      {}
func (r *Reader) SendTrailers(l7.Header)     {}
func (r *Reader) Buffered() int              { return 0 }

// Postpone implements engine.Postponer. A fetch that cannot store its response goes at the pace of its client.
func (r *Reader) Postpone(d time.Duration) {
	if f := r.ownFetch(); f != nil && f.x != nil {
		f.x.Postpone(d)
	}
}

func (r *Reader) PauseBody() {
	r.Body.paused = true
}

func (r *Reader) ResumeBody() {
	r.Body.paused = false
	if r.Body.active {
		r.schedule()
	} else if f := r.ownFetch(); f != nil {
		f.resume()
	}
}

func (r *Reader) Abort() { r.releaseAll() }

// relay sends the client the head of a response that comes straight from the fetch and is not stored. The parameter
// `answer` holds the status to send, and at most one byte range.
func (r *Reader) relay(res *l7.Response, answer *httpcache.Answer, reason httpcache.Reason, end bool) {
	if r.fromNode != nil {
		r.pass(reason)
		return
	}
	if r.flight != nil {
		r.flight.leave(r)
	}
	r.result, r.reason = telemetry.CacheMiss, reason
	r.text = slices.Grow(r.text[:0], httpfield.Size(res.Header)+roomForStatus)
	h := r.response.Header[:0]
	for i := range res.Header {
		from := len(r.text)
		r.text = append(append(r.text, res.Header[i].Name...), res.Header[i].Value...)
		text := r.textFrom(from)
		h = append(h, l7.Field{Name: text[:len(res.Header[i].Name)], Value: text[len(res.Header[i].Name):]})
	}
	length := res.Length
	if answer.Status == 304 {
		h, length = httpcache.AppendConfirmed(h[:0], &r.query, h), -1
	}
	for _, part := range answer.Ranges() {
		from := len(r.text)
		r.text = httpcache.AppendContentRange(r.text, part, res.Length)
		h.Add("Content-Range", r.textFrom(from))
		length = part.Length
	}
	if r.cache.settings.Status {
		h.Add("Cache-Status", r.status(&httpcache.CacheStatus{}))
	}
	r.response = l7.Response{Status: answer.Status, Version: res.Version, Header: h, Length: length}
	r.cache.protectDroppedCookies(r.x.Session.Request, &r.response)
	r.x.UpstreamHead(&r.response, end)
}
