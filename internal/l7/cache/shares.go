package cache

import (
	"hash/maphash"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
)

// A client can use two things of the cache beyond its own requests: memory, which its slow responses
// pin, and connections of backends, by fetches that continue without it. Each has a bound per worker
// process and a share per client network.

const (
	// pinShare is how many segments a client may pin while clients pin half of the memory.
	pinShare = 4
	// AbandonedShare and RefreshShare are the fetches of one client for which no request waits: those
	// that it has left, and those that refresh stale responses for it.
	AbandonedShare = 4
	RefreshShare   = 32
	// backendShare is the part of a backend's connections that each of these two kinds may take.
	backendShare = 4

	// reviewEvery is how often a fetch without its request looks for other readers.
	reviewEvery = 250 * time.Millisecond
	// unreadFor is how long a body of unknown length is fetched without a reader. It may have no end.
	unreadFor = time.Minute
)

// clientCounts counts the uses of a resource. Networks with the same hash have one share.
type clientCounts struct {
	Total     atomic.Int32
	byNetwork [networkShares]atomic.Int32
}

const networkShares = 1 << 12

// networkSeed keeps clients from selecting the share of another network.
var networkSeed = maphash.MakeSeed()

// networkIndex is an index of clientCounts.byNetwork.
type networkIndex uint16

func (r *Reader) network() networkIndex {
	address := fairshare.Network(r.x.Session.Client()).As16()
	return networkIndex(maphash.Comparable(networkSeed, address) % networkShares)
}

func (c *clientCounts) add(network networkIndex, n int32) {
	c.Total.Add(n)
	c.byNetwork[network].Add(n)
}

// pinCounts counts the segments that responses pin. The total counts each segment once.
type pinCounts struct {
	clientCounts
	bySegment [1 << 14]atomic.Int32 // by the lower bits of its number
}

// pin reports whether no other response pins the segment.
func (c *pinCounts) pin(network networkIndex, segment int) (first bool) {
	c.byNetwork[network].Add(1)
	if first = c.bySegment[segment%len(c.bySegment)].Add(1) == 1; first {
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

// pinsTooMuch reports whether clients pin half of the memory and this one has its share, apart from
// the given number of segments. Its further responses then come from the backend.
func (r *Reader) pinsTooMuch(except int32) bool {
	pinned := &r.thread.cache.Memory.Pinned
	limit := min(r.cache.Store.Segments()/max(1, r.x.View.Config.Workers.Processes), len(pinned.bySegment)) / 2
	return int(pinned.Total.Load()) > limit && pinned.byNetwork[r.network()].Load()-except >= pinShare
}

// startInBackground refreshes a response while the request gets the stale one. If the client has its
// share of such fetches, a later request refreshes it.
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

// unattendedLimit bounds the fetches from a pool for which no request waits. A hash may select the
// same backend for all of them.
func unattendedLimit(p *engine.Pool) int32 {
	limit := p.Config.Connections.PerBackend
	if requests := p.Config.Connections.Requests; requests > 0 {
		limit = min(limit, requests)
	}
	return int32(limit / backendShare)
}

// countIn moves the fetch to other counts, or to none if they are nil.
func (f *fetch) countIn(counts *clientCounts) {
	if f.counted != nil {
		f.counted.add(f.network, -1)
	}
	if f.counted = counts; counts != nil {
		counts.add(f.network, 1)
	}
}

// lostRequester is called when the request that caused the fetch needs it no more. The rest of the
// response may arrive in this turn of the loop, so the review waits for that.
func (f *fetch) lostRequester(network networkIndex) {
	f.network, f.reviews = network, true
	f.schedule()
}

// review decides whether a fetch without its request continues: while other requests need it, or
// within the share of its client.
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
	case len(f.flight.Readers) > 0, f.forAll && !f.responded, f.fill != nil && f.fill.Read(l.Time()):
		f.readAt = l.Now()
	case !f.mayRunUnread() && (f.fill == nil || f.fill.Abandon(l.Time())):
		f.cancel()
		return
	}
	l.Set(&f.reviewer, reviewEvery, f)
}

// mayRunUnread reports whether the fetch continues although no request needs it, and counts it then.
func (f *fetch) mayRunUnread() bool {
	if f.openEnded && (f.size > f.cache.limit || f.thread.Loop.Now()-f.readAt > unreadFor) {
		return false
	}
	if c := &f.thread.cache.Memory.Abandoned; f.counted == nil && c.Total.Load() < unattendedLimit(f.pool) &&
		c.byNetwork[f.network].Load() < AbandonedShare {
		f.countIn(c)
	}
	return f.counted != nil
}
