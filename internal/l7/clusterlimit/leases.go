package clusterlimit

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/handover"
	"github.com/cirque-lb/lb/internal/l7/peers"
	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// This file limits concurrent requests across the cluster (Rate.InFlight). Before a request runs, it asks the nodes
// that own its key for a lease, much as it would for a rate limit (rates.go). It releases the lease when it ends.
//
// While the request runs, its node periodically renews the lease with whichever nodes own the key at that time. So if
// the key moves, the new owner soon learns of the requests in progress. If a node dies, its leases expire and stop
// counting.

const (
	// leaseTime is how long an owner counts a request without a renewal.
	leaseTime = 3 * engine.SweepEvery
	// maxLeases is how many requests from other nodes a process counts. Further requests are allowed without being
	// counted.
	maxLeases = 1 << 18
)

// methodLease is the request method with which a node acquires, renews and releases leases. Each record in the message
// holds three values: a key, a lease ID and an action. The action is renewLease or releaseLease. To acquire a new
// lease, the node sends the concurrency limit in place of the action.
const methodLease = "LEASE"

const renewLease, releaseLease = 0, -1

// leaseRejected is the result for a request that exceeds the concurrency limit. As with rate limits, a rejection is
// expressed as a non-zero time to wait. Here the value is arbitrary, because nobody knows when another request will
// end.
const leaseRejected = time.Nanosecond

// lease represents one running request that counts against a concurrency limit.
type lease struct {
	key, id uint64
	owners  []*peers.Node // other nodes that may be counting this request
	owned   stock.Use     // counts the request against the cluster-wide limit, if this node owns the key
	shared  stock.Use     // counts the request against this node's share, which applies if the owner is silent
	granted bool          // all owners have granted the lease
	thread  *thread
}

func (t *thread) newLease(key uint64) *lease {
	l := &lease{key: key, id: rand.Uint64(), thread: t}
	t.leases[l] = struct{}{}
	return l
}

// resumeLease returns a new lease for a request that another worker has handed over. No limit applies.
func (t *thread) resumeLease(key uint64) engine.InFlightPermit {
	l := t.newLease(key)
	l.granted = true
	acquireOnce(t.limiter.table, &l.shared, ^key, 0)
	t.renew(l)
	return l
}

// InFlight implements engine.InFlightPermit.
func (l *lease) InFlight() (handover.InFlight, bool) {
	return handover.InFlight{Key: l.key, Cluster: true}, l.granted
}

// Release ends the lease of a finished request.
func (l *lease) Release() {
	t := l.thread
	delete(t.leases, l)
	t.limiter.table.Release(l.owned)
	t.limiter.table.Release(l.shared)
	for _, n := range l.owners {
		t.notify(n, l.record(releaseLease))
	}
}

// acquireOnce acquires a permit unless *use already holds one, and returns 0 or leaseRejected. A limit of 0 means no
// limit.
func acquireOnce(t *quota.Table, use *stock.Use, key uint64, limit int) time.Duration {
	ok := true
	if *use == 0 {
		*use, ok = t.Acquire(key, limit)
	}
	if !ok {
		return leaseRejected
	}
	return 0
}

func (l *lease) record(limit int) limitRecord { return limitRecord{l.key, l.id, uint64(limit)} }

// renewLeases renews the leases of all requests of the thread.
func (t *thread) renewLeases() {
	for l := range t.leases {
		if l.granted {
			t.renew(l)
		}
	}
}

// renew renews a lease at the current owners of its key, and releases it at former owners.
func (t *thread) renew(l *lease) {
	q := rateCheck{rate: stock.Rate{Key: l.key}}
	q.findOwners(t.limiter.peers.Nodes(), t.Loop.Now())
	owners := q.owners[:q.count]
	for _, old := range l.owners {
		if !slices.ContainsFunc(owners, func(n *peers.Node) bool { return n.Name == old.Name }) {
			t.notify(old, l.record(releaseLease))
		}
	}
	l.owners = l.owners[:0]
	for _, n := range owners {
		if n.Backend != nil {
			l.owners = append(l.owners, n)
			t.notify(n, l.record(renewLease))
		}
	}
	if len(l.owners) < len(owners) {
		acquireOnce(t.limiter.table, &l.owned, l.key, 0)
	} else {
		t.limiter.table.Release(l.owned)
		l.owned = 0
	}
}

// notify sends a lease renewal or release to n, without waiting for the answer.
func (t *thread) notify(n *peers.Node, r limitRecord) {
	if n.IsWorthAsking(t.Loop.Now()) {
		t.batchFor(n, methodLease).add(r, nil)
	}
}

// grantedLeases are the requests of other nodes that this process counts. Its methods may be called
// concurrently.
type grantedLeases struct {
	Mu  sync.Mutex
	All map[uint64]GrantedLease // by ID
}

// GrantedLease is a lease that this node has granted to a request on another node. It counts against the limit until it
// is released or expires.
type GrantedLease struct {
	Use   stock.Use
	Until time.Duration // loop time
}

// apply acquires, renews or releases a lease for another node. It returns 0 or leaseRejected.
func (g *grantedLeases) apply(t *quota.Table, r limitRecord, now time.Duration) time.Duration {
	key, id, limit := r[0], r[1], int(r[2])
	g.Mu.Lock()
	defer g.Mu.Unlock()
	l, known := g.All[id]
	switch {
	case limit <= releaseLease:
		t.Release(l.Use)
		delete(g.All, id)
		return 0
	case !known && len(g.All) >= maxLeases:
		return 0
	case acquireOnce(t, &l.Use, key, limit) != 0:
		return leaseRejected
	case g.All == nil:
		g.All = map[uint64]GrantedLease{}
	}
	g.All[id] = GrantedLease{l.Use, now + leaseTime}
	return 0
}

// expire ends the leases that were not renewed in time. If this worker is draining, expire ends all leases, because
// other nodes now send their renewals and releases to the worker that replaces it.
func (g *grantedLeases) expire(t *quota.Table, now time.Duration, drains bool) {
	g.Mu.Lock()
	defer g.Mu.Unlock()
	for id, l := range g.All {
		if drains || l.Until <= now {
			t.Release(l.Use)
			delete(g.All, id)
		}
	}
}
