package cache

import (
	"bytes"
	"errors"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/l7"
)

// fetch is a request that the cache sends to a backend. It acts as the downstream side of its own exchange. The
// response is written to the store, and all requests read it from there, including the one that caused the fetch, so a
// slow client cannot hold it up. A response that may not be stored goes directly to the request that caused the fetch.
type fetch struct {
	engine.Discard

	serial uint64 `recycle:"keep"` // how often this struct has been reused
	thread *thread
	x      *engine.Exchange // nil before the exchange begins and after it ends
	cache  *RouteCache
	route  *engine.Route
	pool   *engine.Pool
	picked *l7.Backend // see Exchange.PickedBackend
	mirror *engine.MirrorCopy
	parent engine.Parent // the request that caused the fetch

	request l7.Request
	text    []byte // backing memory for the strings in f.request and f.stored
	// parsed marks the request's header fields as already validated by a parser. It is f.text, the memory that
	// holds those fields, or nil if they still need validating.
	parsed []byte
	// requestFields holds the request headers as they leave the cache, before any later filter edits them.
	requestFields []l7.Field
	query         httpcache.Request
	since         time.Time

	key        []byte // the claimed cache key; see key.go
	urlEnd     int
	baseEnd    int
	vary       varyRecord
	claim      *cachestore.Fill // the exclusive right to store a response for f.key; nil once the head has arrived
	fill       *cachestore.Fill // receives the body; nil if the response is not stored
	flight     *flight
	client     readerRef // the request that caused the fetch
	responded  bool      // the head of the response, or an error, has arrived
	background bool      // no request is waiting for this fetch
	refreshes  bool      // this fetch revalidates a stored response
	isGuarded  bool      // see engine.Internal.IsGuarded; an owner would not know of it
	owner      ownerFetch
	opens      bool // the client wants a range, and this fetch gets the slice where it begins; see slice.go
	// part is the byte range to fetch for a stored response. It is empty if the whole response is fetched.
	part   httpcache.ByteRange
	total  int64 // length of the whole body, when only f.part is fetched
	object httpcache.Object
	stored []l7.Field // the header fields stored with f.object

	// version identifies the object that f.fill is storing.
	version  uint64
	replaces uint64 // when fetching a slice: the stored version to remove if the backend's has changed
	// backend is the hash of the address of the backend that sent the response. The hash is stored with the response,
	// so that a later fetch can ask the same backend for a missing part of the body.
	backend uint64

	waitsForStore bool // the backend is paused until f.timer fires

	direct bool // the rest of the response body goes straight to the client, not to the store; see direct.go
	// window selects the bytes that the request gets from a body that is not stored.
	window bodyWindow

	// These fields account for a fetch that outlives its request, see shares.go.
	network networkIndex  // network of the client that caused the fetch
	counted *clientCounts // nil if the fetch counts against no client's share
	// forAll is set if this fetch replaces one that failed. Requests on other threads may be waiting for such a fetch.
	// So it runs at least until the response head arrives, even if no request on this thread needs it.
	forAll   bool
	reviewer loop.Timer
	readAt   time.Duration // loop time at which this fetch last had a reader
	reviews  bool          // the next RunLater must call review

	pending   []byte // body bytes for which the store has no room yet
	timer     loop.Timer
	fullSince time.Duration // loop time since which the bytes in f.pending have been waiting
	size      int64         // body bytes received so far
	openEnded bool          // the length of the body is unknown
	wasLeased bool          // a reader's lease has kept the fetch running
	bodyEnded bool          // the body is complete
	begins    bool          // the next RunLater must begin the exchange
	cancelled bool          // the next RunLater must end the exchange
	scheduled bool          `recycle:"keep"` // queued on the loop; survives Reset
}

// Reset clears the fetch in place, as Reader.Reset does.
func (f *fetch) Reset() {
	clear(f.requestFields)
	clear(f.stored)
	clear(f.request.Header)
	serial, scheduled, key, text := f.serial, f.scheduled, f.key[:0], f.text[:0]
	fields, stored, header := f.requestFields[:0], f.stored[:0], f.request.Header[:0]
	*f = fetch{}
	f.serial, f.scheduled, f.key, f.text = serial+1, scheduled, key, text
	f.requestFields, f.stored, f.request.Header = fields, stored, header
}

const (
	// uncacheableFor is how long requests for a key bypass the cache after a response that may not be stored.
	uncacheableFor = 2 * time.Minute
	// brokenFor is how long requests for a key bypass the cache after a 5xx response, or after the store ran out of
	// memory.
	brokenFor = time.Second
	// retryStaleAfter is how long a stale response is served without another refresh after
	// one that failed.
	retryStaleAfter = 2 * time.Second
	// storeWait is how long a body waits for memory in the store. sharedStoreWait applies instead if the body has
	// several readers, because giving up would force each reader to start its own fetch.
	storeWait       = 250 * time.Millisecond
	sharedStoreWait = 5 * time.Second
	storeTick       = 5 * time.Millisecond
)

// start starts a fetch for r. The claim keeps other requests from fetching the same key.
//
// The backend is contacted only later in this turn of the event loop. Otherwise an immediate failure would call back
// into r before start has returned.
func (r *Reader) start(claim *cachestore.Fill, refreshes bool) *fetch {
	f := r.newWholeFetch(claim, refreshes)
	f.link(r)
	return f
}

// newWholeFetch creates a fetch as start does, but does not link it to the request.
func (r *Reader) newWholeFetch(claim *cachestore.Fill, refreshes bool) *fetch {
	x, t, f := r.x, r.thread, r.newFetch()
	f.claim, f.refreshes = claim, refreshes
	f.mirror, x.PendingMirror = x.PendingMirror, nil
	f.key, f.urlEnd, f.baseEnd = append(f.key, r.key...), r.urlEnd, r.baseEnd
	f.vary = varyRecord{names: bytes.Clone(r.vary.names), hashes: append([]uint64(nil), r.vary.hashes...), composed: r.vary.composed}
	conditions := []l7.Field(nil)
	if refreshes {
		f.object, f.stored = r.stored, f.copyFields(f.stored, r.fields)
		f.backend = r.backend
		if !r.replaced {
			conditions = f.stored
		}
	}
	fields := httpcache.AppendFetch(t.fields[:0], &f.query, conditions)
	f.opens = r.opensPart(refreshes)
	if f.opens {
		fields = append(fields, l7.Field{Name: "Range", Value: r.firstSlice()})
	}
	f.copyRequest(r.request, fields)
	t.recycleFields(fields)
	if x.CheckedRequest() != nil && !refreshes {
		f.parsed = f.text // a parser has already validated these fields
	}
	f.query.Fields = f.requestFields
	t.flightOf(r.cache.Store, f.key).attach(f)
	f.begins = true
	f.schedule()
	return f
}

// newFetch returns a fetch with the route, pool and header fields of the request.
func (r *Reader) newFetch() *fetch {
	x, t := r.x, r.thread
	f := t.fetches.Get()
	f.thread, f.cache, f.route, f.pool = t, r.cache, x.Route, x.Pool()
	f.since, f.parent, f.picked = t.Loop.Time(), x.AsParent(), x.PickedBackend()
	r.compose()
	f.query, f.isGuarded = r.query, r.isGuarded
	f.query.Method, f.query.Fields = "GET", r.request.Header
	return f
}

// copyRequest copies the client's request, which may end before the fetch does.
func (f *fetch) copyRequest(in *l7.Request, fields []l7.Field) {
	header := f.request.Header[:0]
	f.request = *in
	f.request.Method, f.parsed = "GET", nil
	f.request.Host, f.request.Target = f.copyText(in.Host), f.copyText(in.Target)

	f.request.Header = f.copyFields(header, fields)
	f.requestFields = append(f.requestFields, f.request.Header...)
}

func (f *fetch) copyFields(dst, fields []l7.Field) []l7.Field {
	for i := range fields {
		dst = append(dst, l7.Field{Name: f.copyText(fields[i].Name), Value: f.copyText(fields[i].Value)})
	}
	return dst
}

func (f *fetch) copyText(s string) string {
	from := len(f.text)
	f.text = append(f.text, s...)
	return unsafe.String(unsafe.SliceData(f.text[from:]), len(s))
}

func (f *fetch) schedule() {
	if !f.scheduled {
		f.scheduled = true
		f.thread.Loop.Later(f)
	}
}

var errNotWanted = errors.New("no request waits for the response, and it is not stored")

// RunLater begins the exchange, or ends it if no request wants the response.
func (f *fetch) RunLater() {
	f.scheduled = false
	if f.begins {
		f.begins = false
		f.begin()
	}
	if f.reviews && !f.cancelled {
		f.reviews = false
		f.review()
	}
	if f.cancelled && f.x != nil {
		f.cancelled = false
		f.x.ClientGone(errNotWanted)
	}
}

func (f *fetch) begin() {
	t := f.thread
	r := engine.Internal{
		Kind: engine.KindFetch, Request: &f.request, Parent: f.parent, Deadline: t.Loop.Now() + f.route.Config.Timeout.Total,
		Picked: f.picked, IsGuarded: f.isGuarded,
	}
	f.owner.node = f.selectOwner()
	if f.owner.node != nil {
		f.addressOwner(&r)
	} else {
		r.Route, r.Pool, r.Filters, r.Mirror, r.Parsed = f.route, f.pool, &f.cache.inner, f.mirror, f.parsed
	}
	if !f.refreshes {
		r.Affinity = f.backend // prefer the same backend, because others may have different validators
	}
	r.HasFallback = f.refreshes && f.object.UseOnError(t.Loop.Time())
	t.Start(f, &r)
}

// cancel ends the exchange early, because no request needs its response any more.
func (f *fetch) cancel() {
	f.cancelled = true
	f.schedule()
}

// The methods of engine.InternalClient.

func (f *fetch) Started(x *engine.Exchange) { f.x = x }

func (f *fetch) HasClient() bool {
	r := f.requester()
	return r != nil && r.relays
}

func (f *fetch) SendInterim(status int, h l7.Header) {
	if f.owner.node != nil {
		f.onOwnerKeepAlive()
	} else if r := f.waiting(); r != nil {
		r.x.UpstreamInterim(status, h)
	}
}

func (f *fetch) SendHead(res *l7.Response, end bool) {
	if f.owner.node != nil && !f.takesFromOwner(res) {
		return
	}
	f.responded = true
	now := f.thread.Loop.Time()
	if r := f.waiting(); r != nil {
		r.fetched = f.x.Summary()
		// A 416 for the cache's own first slice means an empty file, and does not reach the client.
		if f.x.HasFolderError() && !(f.opens && res.Status == 416) {
			r.x.MarkFolderError()
		}
	}
	if b := f.x.Backend; b != nil && f.owner.node == nil && !f.x.GeneratedError && !httpcache.IsError(res.Status) {
		f.backend = balance.Hash(b.Address)
	}
	switch {
	case f.direct:
		f.takeDirect(res)
		if end {
			f.SendBody(nil, true)
		}
	case f.owner.rest:
		f.takeRest(res)
	case f.part.Length > 0:
		f.takeSlice(res, now)
	case f.x.Failure != nil && errors.Is(f.x.Failure.Err, engine.ErrNeedsClient):
		f.leaveToClients(now)
	case f.x.GeneratedError:
		f.failed(f.x.Failure, now)
	case f.refreshes && res.Status == 304:
		f.confirm(res, now)
	case f.refreshes && httpcache.IsError(res.Status) && f.object.UseOnError(now):
		f.failed(nil, now)
	case f.opens && (res.Status == 206 || res.Status == 416):
		f.open(res, now)
	default:
		f.take(res, end, now)
	}
}

func (f *fetch) SendBody(p []byte, end bool) {
	switch r := f.requester(); {
	case f.owner.failed: // discard the body, which is only an error message
	case f.fill != nil && f.owner.repeated < f.owner.repeats:
		f.sendRepeated(p, end)
	case f.fill != nil:
		f.append(p, end)
	case r != nil && f.direct:
		f.sendDirect(r, p, end)
	case r != nil && r.relays:
		f.relayBody(r, p, end)
	case !end:
		f.cancel()
	}
}

// relayBody passes a piece of a response that is not stored to the request.
func (f *fetch) relayBody(r *Reader, p []byte, end bool) {
	p, last := f.window.trim(p, end)
	if last {
		f.unlink()
	}
	if last && !end {
		f.cancel()
	}
	r.x.UpstreamBody(p, last)
}

func (f *fetch) SendTrailers(h l7.Header) {
	if r := f.requester(); f.fill == nil && r != nil && r.relays {
		f.unlink()
		r.x.UpstreamTrailers(h.Clone()) // h is reused as soon as the fetch ends
		return
	}
	f.SendBody(nil, true) // end the body and drop the trailers, which cannot be stored
}

func (f *fetch) Abort(e *l7.Error) {
	if f.continues() {
		f.leaveAfter(ownerFailed)
		return
	}
	if f.fill != nil {
		f.fill.Break()
		f.fill = nil
	}
	if r := f.requester(); r != nil && r.relays {
		f.unlink()
		r.x.UpstreamFailed(e)
	}
}

func (f *fetch) Done() {
	f.x = nil
	if f.owner.node != nil {
		delete(f.thread.fromOwners, f)
	}
	if f.owner.failed {
		f.leaveOwner()
		return
	}
	if f.bodyEnded && f.fill != nil {
		return // the rest of the body waits for memory
	}
	f.close()
}

// close ends the fetch. Requests that still wait look the key up once more.
func (f *fetch) close() {
	if f.claim != nil {
		f.claim.Break()
	}
	if f.fill != nil {
		f.fill.Break()
	}
	if r := f.unlink(); r != nil && f.direct {
		r.schedule()
	}
	f.countIn(nil)
	f.thread.Loop.Stop(&f.reviewer)
	if f.flight != nil {
		f.flight.detach(f)
	}
	f.thread.Loop.Stop(&f.timer)
	f.thread.Loop.Recycle(f.pending)
	f.thread.fetches.Put(f)
}

func (f *fetch) ServedBefore() bool {
	return f.requester() == nil || f.requester().x.Downstream.ServedBefore()
}

func (f *fetch) Room() int {
	if r := f.requester(); r != nil && r.relays {
		return r.x.Downstream.Room()
	}
	return loop.MaxIO
}

// Buffered tells the engine how much of the response is waiting to be passed on. A result above engine.HighWater makes
// the engine stop reading from the backend.
//
// When the fetch relays a response without storing it, only the client's exchange can resume the fetch. So Buffered
// asks for a pause only while that exchange is itself paused. If it looked at the client's connection instead, it could
// start a pause that nothing would end.
func (f *fetch) Buffered() int {
	switch r := f.requester(); {
	case f.fill != nil && f.waitsForStore && f.timer.Armed(), r != nil && r.relays && r.Body.paused:
		return engine.HighWater + 1
	case r != nil && f.direct:
		return len(r.Body.direct.buffer)
	}
	return 0
}

// Stalled implements engine.StalledClient. It returns 0 unless the fetch is paused and serves only its own request.
func (f *fetch) Stalled() time.Duration {
	r := f.requester()
	if r == nil || f.Buffered() <= engine.HighWater {
		return 0
	}
	if hasFollowers := f.fill != nil && f.fill.Read(f.thread.Loop.Time()); hasFollowers {
		return 0
	}
	return r.x.ClientStalled()
}

// resume lets the backend send more.
func (f *fetch) resume() {
	if f.x != nil && f.Buffered() <= engine.HighWater {
		f.x.ClientWritable()
	}
}
