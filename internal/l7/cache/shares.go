package cache

import (
	"hash/maphash"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/engine"
)

// A client can tie up two shared resources through the cache: memory, which its slow responses pin, and backend
// connections, which fetches keep using after the client has gone. Each resource has a limit per worker process and a
// share per client network.

const (
	// pinShare is how many segments one client may pin once half of the memory is pinned.
	pinShare = 4
	// These limit how many fetches one client may leave running with no request waiting. AbandonedShare applies to
	// fetches that the client has abandoned, and RefreshShare to background refreshes of stale responses.
	AbandonedShare = 4
	RefreshShare   = 32
	// Abandoned fetches may use 1/backendShare (a quarter) of a backend's connection limit. Background refreshes may
	// use another quarter.
	backendShare = 4

	// reviewEvery is how often a fetch checks whether anyone still needs it, once its original request has gone.
	reviewEvery = 250 * time.Millisecond
	// unreadFor is how long a body of unknown length is fetched without a reader. Such a body may never end.
	unreadFor = time.Minute
	// stalledFor replaces unreadFor once the body is too large to be kept; see awaitsReader.
	stalledFor = 5 * time.Second
)

// clientCounts counts the uses of a resource, in total and per client network. Networks with the same hash are counted
// together.
type clientCounts struct {
	Total     atomic.Int32
	byNetwork [networkShares]atomic.Int32
}

const networkShares = 1 << 12

// networkSeed is random, so that a client cannot choose an address that counts against another network's share.
var networkSeed = maphash.MakeSeed()

// networkIndex is an index of clientCounts.byNetwork.
type networkIndex uint16

func (r *Reader) network() networkIndex {
	address := r.x.ShareOwner().Network.As16()
	return networkIndex(maphash.Comparable(networkSeed, address) % networkShares)
}

func (c *clientCounts) add(network networkIndex, n int32) {
	c.Total.Add(n)
	c.byNetwork[network].Add(n)
}

// pinCounts counts the segments that responses pin. The total counts each segment once.
type pinCounts struct {
	clientCounts
	bySegment [1 << 14]atomic.Int32 // indexed by the low bits of the segment number
}

// pin counts a pin on a segment, and reports whether it is the only one.
func (c *pinCounts) pin(network networkIndex, segment int) (first bool) {
	c.byNetwork[network].Add(1)
	first = c.bySegment[segment%len(c.bySegment)].Add(1) == 1
	if first {
		c.Total.Add(1)
	}
	return first
}

func (c *pinCounts) unpin(network networkIndex, segment int) {
	c.byNetwork[network].Add(-1)
	if c.bySegment[segment%len(c.bySegment)].Add(-1) == 0 {
		c.Total.Add(-1)
	}
}

// pinsTooMuch reports whether this client must stop pinning memory, and get further responses from the backend. That is
// so when half of the memory is pinned and the client has used up its share. `except` is the number of the client's
// pinned segments to leave out of this calculation.
func (r *Reader) pinsTooMuch(except int32) bool {
	pinned := &r.thread.cache.Memory.Pinned
	limit := min(r.cache.Store.Segments()/max(1, r.x.View.Config.Workers.Processes), len(pinned.bySegment)) / 2
	return int(pinned.Total.Load()) > limit && pinned.byNetwork[r.network()].Load()-except >= pinShare
}

// startInBackground refreshes a response while the request gets the stale one. If the client has used up its share of
// background fetches, the refresh is left to a later request.
func (r *Reader) startInBackground(claim *cachestore.Fill) {
	counts, network, limit := &r.thread.cache.Memory.Refreshes, r.network(), max(1, unattendedLimit(r.x.Pool()))
	if counts.Total.Load() >= limit || counts.byNetwork[network].Load() >= min(RefreshShare, (limit+1)/2) {
		claim.Break()
		return
	}
	f := r.newWholeFetch(claim, true)
	f.background, f.network, f.reviews = true, network, true
	f.countIn(counts)
}

// unattendedLimit returns how many fetches may run against a pool with no request waiting for them. It is based on a
// single backend's limit, because a hash balancer may send them all to the same backend.
func unattendedLimit(p *engine.Pool) int32 {
	limit := p.Config.Connections.PerBackend
	if requests := p.Config.Connections.Requests; requests > 0 {
		limit = min(limit, requests)
	}
	return int32(limit / backendShare)
}

// countIn moves the fetch from its current counter to the given one. With nil, the fetch is no longer counted.
func (f *fetch) countIn(counts *clientCounts) {
	if f.counted != nil {
		f.counted.add(f.network, -1)
	}
	f.counted = counts
	if counts != nil {
		counts.add(f.network, 1)
	}
}

// lostRequester is called when the request that caused the fetch no longer needs it. It schedules f.review, which
// decides whether to cancel the fetch. It does not decide at once, because the rest of the response may still arrive in
// this turn of the loop.
func (f *fetch) lostRequester(network networkIndex) {
	f.network, f.reviews = network, true
	f.schedule()
}

// review decides whether a fetch continues after its request has gone. It continues while other requests need it, or if
// it fits into its client's share.
func (f *fetch) review() {
	l := f.thread.Loop
	if f.readAt == 0 {
		f.readAt = l.Now()
	}
	switch {
	case f.bodyEnded:
		return
	case f.claim == nil && f.fill == nil:
		f.cancel()
		return
	case len(f.flight.Readers) > 0, f.forAll && !f.responded:
		f.readAt = l.Now()
	case f.fill != nil && f.fill.Read(l.Time()):
		f.readAt, f.wasLeased = l.Now(), true
	case !f.mayRunUnread() && (f.fill == nil || f.fill.Abandon(l.Time())):
		f.cancel()
		return
	}
	l.Set(&f.reviewer, reviewEvery, f)
}

// mayRunUnread reports whether the fetch may continue although no request needs it. If so, it counts the fetch against
// the client's share.
func (f *fetch) mayRunUnread() bool {
	switch unread := f.thread.Loop.Now() - f.readAt; {
	case f.awaitsReader() && unread <= stalledFor:
	case f.openEnded && (f.size > f.cache.limit || unread > unreadFor):
		return false
	}
	if c := &f.thread.cache.Memory.Abandoned; f.counted == nil && c.Total.Load() < unattendedLimit(f.pool) &&
		c.byNetwork[f.network].Load() < AbandonedShare {
		f.countIn(c)
	}
	return f.counted != nil
}

// awaitsReader reports whether a body that is too large to be kept has lost its last reader on another thread. An expired
// lease does not tell whether that reader has left or its thread has stalled. So the fetch pauses before it gives up.
func (f *fetch) awaitsReader() bool {
	if !f.wasLeased || f.fill == nil {
		return false
	}
	isOutgrown := f.openEnded && f.size > f.cache.limit
	isRead := len(f.flight.Readers) > 0 || f.fill.Read(f.thread.Loop.Time())
	return isOutgrown && !isRead
}
