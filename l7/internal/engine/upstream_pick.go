package engine

import (
	"math/rand/v2"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/balance"
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
)

// Pick selects a backend of the pool and adds it to tried, a list of candidate indices.
// It prefers backends that are not in tried, and those that are neither full nor avoided.
// It returns nil if the pool has no backend.
func (v *View) Pick(t *Thread, p *Pool, client keySource, tried *[]int) *Backend {
	c := &v.PoolViews[p.Index]
	options := balance.PickOptions{Random: rand.Uint64(), Now: t.Loop.Now(), Excluded: *tried, Turns: &t.turns}
	if c.usesHash {
		var ok bool
		if options.Key, ok = client.HashKey(p.Config.Hash); !ok {
			options.Key = options.Random
		}
	}
	if c.ignoresHealth {
		t.Tally.Event("lbd_pool_panic_requests_total", "pool", p.Name(), "reason", string(lb.PoolPanic))
	}
	i := c.Balancer.Pick(options)
	if i < 0 {
		options.Excluded = nil
		i = c.Balancer.Pick(options)
	}
	if i < 0 {
		return nil
	}
	if b := c.Backends[i]; b.Endpoint.Reachability.IsAvoided() || !c.usesHash && !b.acceptsAtOnce() {
		// After each avoidance, a connection tests the backend. If probe cannot open one, the request is the test.
		if !b.isAvoided() || len(c.Backends) == 1 || !b.Endpoint.Reachability.RetryDue(options.Now) || t.probe(b, client) {
			i = c.alternative(options, i)
		}
	}
	*tried = append(*tried, i)
	return c.Backends[i]
}

// keySource is a client for which a backend is picked: a request, or a TCP connection.
type keySource interface {
	// HashKey returns the key for consistent hashing; false: the client has none.
	HashKey(c *config.HashKey) (uint64, bool)
}

// HashKey returns the hash of the text that the pool names, or by default of the client's address. It returns false if
// the request lacks it.
func (x *Exchange) HashKey(c *config.HashKey) (uint64, bool) {
	if x.ownHash != 0 {
		return x.ownHash, true
	}
	if c == nil || c.Client {
		return balance.HashAddress(x.Session.Client()), true
	}
	value := httpmsg.HashText(&x.Session, c)
	return balance.Hash(value), value != ""
}

// probe tries to connect to an avoided backend. No request waits for the connection, so
// that a backend that drops packets delays none. probe returns false if a request has to
// try instead: connections to the backend serve a single client, or it accepts
// connections but does not respond.
func (t *Thread) probe(b *Backend, client keySource) bool {
	if _, isRequest := client.(*Exchange); !isRequest || b.Endpoint.Key.sendsProxyHeader || b.Endpoint.Reachability.isUnresponsive() {
		return false
	}
	for range b.Endpoint.Reachability.prewarmFailures.Swap(0) {
		b.observeOutcome(t, true)
	}
	limits := &b.Pool.Config.Connections
	var err *l7.Error
	switch {
	case b.Endpoint.Key.Protocol != config.HTTP1:
		_, err = t.connectionH2(b.Endpoint, limits)
	case !b.Endpoint.atLimit(limits):
		err = t.dialIdle(b.Endpoint, limits)
	}
	if err != nil && err.Source == l7.FromUpstream {
		b.Endpoint.Reachability.prewarmFailures.Add(1)
	}
	return true
}

// maxSkipped limits the further picks if the picked backend is full or avoided.
const maxSkipped = 4

// alternative picks another backend than first, which is full or avoided. It prefers one
// that has room and is reachable, then one that is reachable. If there is none, it
// returns first, and the request waits there.
func (c *poolView) alternative(options balance.PickOptions, first int) int {
	best := first
	options.Excluded = append(slices.Clone(options.Excluded), first)
	for range maxSkipped {
		i := c.Balancer.Pick(options)
		if i < 0 {
			return best
		}
		if !c.avoided(i) && (c.usesHash || c.Backends[i].acceptsAtOnce()) {
			return i
		}
		if c.avoided(best) {
			best = i
		}
		options.Excluded = append(options.Excluded, i)
	}
	if c.avoided(best) {
		return c.anyReachable(&options, best)
	}
	return best
}

// avoided reports whether backend i is avoided, because the last connection failed.
func (c *poolView) avoided(i int) bool { return c.Backends[i].isAvoided() }

// maxScanned limits the backends that anyReachable checks. With half of them down, 64 in
// a row are down once in 10^19.
const maxScanned = 64

// anyReachable returns a reachable backend after several picks of avoided ones, or best
// if it finds none.
func (c *poolView) anyReachable(options *balance.PickOptions, best int) int {
	n := len(c.Backends)
	start := int((options.Random ^ options.Key) % uint64(n))
	for k := range min(n, maxScanned) {
		if i := (start + k) % n; !c.avoided(i) && c.Candidates[i].Weight > 0 && !slices.Contains(options.Excluded, i) {
			return i
		}
	}
	return best
}
