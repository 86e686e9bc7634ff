package engine

import (
	"math"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/l7"
)

// Choice describes the result of Pick.
type Choice struct {
	IsFree  bool // another backend of the pool would do as well
	IsTrial bool // the request tests whether a slow or suspended backend has recovered
}

// Pick selects one of the pool's backends and adds it to tried. It returns nil if the pool has no backend.
// It prefers, in this order:
//   - a sound backend with room (see isSound)
//   - a sound backend that is full
//   - a backup
//   - a backend that is reachable but failing
//   - a backend that was already tried or is unreachable
func (v *View) Pick(t *Thread, p *Pool, client picker, tried *Tried) (*Backend, Choice) {
	c := &v.PoolViews[p.Index]
	o := balance.PickOptions{
		Random: t.random.Uint64(), Now: t.Loop.Now(), Excluded: tried.positionsIn(c.Backends), Turns: &t.turns,
		IsConnection: client.IsConnection(),
	}
	isOverloaded := p.monitor.IsOverloaded()
	// Tell the balancer whether requests are queueing inside the backends. Assume that they are if the pool is
	// overloaded and the adaptive limit is off. With the limit on, excess requests wait in the proxy instead.
	o.Key, o.HasLongQueues = o.Random, isOverloaded && !p.limit.IsOn()
	hasKey := false
	if c.usesHash {
		if key, ok := client.HashKey(p.Config.Hash); ok {
			o.Key, hasKey = key, true
		}
	} else {
		o.OutOfTurn = p.monitor.PicksAtRandom()
	}
	if c.ignoresHealth {
		t.Tally.Event("lbd_pool_panic_requests_total", "pool", p.Name, "reason", string(lb.PoolPanic))
	}
	if from := callerOf(client); from != nil && !hasKey && !p.Config.OneAtATime() {
		o.Excluded = c.excludeIfPossible(o.Excluded, from.tried)
	}
	i := c.Balancer.Pick(o)
	isExhausted := i < 0
	if isExhausted {
		o.Excluded = nil
		i = c.Balancer.Pick(o)
		if i < 0 {
			return nil, Choice{}
		}
	}
	b := c.Backends[i]
	var isTrial, isPassed bool
	if b.isAvoided() {
		// A backend that failed to connect is avoided for a while, and then tested with one connection. Normally probe
		// opens that connection in the background. If it cannot, this request serves as the test.
		isPassed = v.Candidates(p) == 1 || !b.Endpoint.Reachability.RetryDue(o.Now) || t.probe(b, client)
	} else {
		use := c.useOf(p, b, &o, pickContext{hasKey: hasKey, isRetry: len(*tried) > 0, isOverloaded: isOverloaded})
		isTrial, isPassed = use == useAsTrial, use == passOver
	}
	if isPassed {
		i = c.alternative(o, i, hasKey)
		b = c.Backends[i]
	}
	if len(c.spare) > 0 && (isPassed && !b.serves(hasKey) || isExhausted && client.NeedsAnother()) {
		if k := c.pickSpare(o.Key, *tried); k >= 0 && (k < c.backups || b.isAvoided()) {
			*tried = append(*tried, c.spare[k])
			return c.spare[k], Choice{}
		}
	}
	*tried = append(*tried, b)
	return b, Choice{IsFree: !hasKey, IsTrial: isTrial}
}

// backendUse says what Pick does with the backend that the balancer has selected.
type backendUse uint8

const (
	useNormally backendUse = iota
	useAsTrial             // the request tests whether the backend has recovered
	passOver               // Pick looks for a better backend
)

// pickContext holds the facts about a request and its pool that useOf needs.
type pickContext struct{ hasKey, isRetry, isOverloaded bool }

// useOf decides about a reachable backend. It begins the trial if it returns useAsTrial.
func (c *poolView) useOf(p *Pool, b *Backend, o *balance.PickOptions, r pickContext) backendUse {
	// A hash key stays on its backend even if other requests fail there.
	if keyStays := r.hasKey && !ejectsForAll(p.Config); keyStays {
		return useNormally
	}
	if wouldWait := !r.hasKey && !b.acceptsAtOnce(); wouldWait {
		return passOver
	}
	// A pool that needs this backend makes no trials. A failed trial is retried, which would add to the load on the other
	// backends.
	if isNeeded := r.isOverloaded || b.Load.Stats.IsSuspended() && p.monitor.NeedsSuspended(o.Random); isNeeded {
		return useNormally
	}
	// A retry is never a trial, because it may be the request's last attempt.
	if !r.isRetry && b.Load.Stats.BeginTrial(o.Now) {
		return useAsTrial
	}
	if b.isSound() || c.ignoresHealth {
		return useNormally
	}
	return passOver
}

// excludeIfPossible adds the backends of a handler's earlier requests to the excluded positions, if that leaves a sound
// backend with room. Those requests may well have succeeded, so they are no reason to wait or to use a worse backend.
func (c *poolView) excludeIfPossible(excluded []int, earlier Tried) []int {
	if len(earlier) == 0 {
		return excluded
	}
	all := append(earlier.positionsIn(c.Backends), excluded...)
	for i, b := range c.Backends {
		if !slices.Contains(all, i) && b.isSound() && b.acceptsAtOnce() {
			return all
		}
	}
	return excluded
}

// findBackend returns the pool's first backend for which matches returns true, or nil. It skips drained backends. By
// default it does not skip ejected ones, because the request needs that particular backend.
func (v *View) findBackend(p *Pool, matches func(*Backend) bool) *Backend {
	c, fits := &v.PoolViews[p.Index], func(b *Backend) bool { return matches(b) && !b.IsDrained() }
	if i := slices.IndexFunc(c.Backends, fits); i >= 0 {
		return c.Backends[i]
	}
	if i := slices.IndexFunc(c.spare[c.backups:], fits); i >= 0 && !ejectsForAll(p.Config) {
		return c.spare[c.backups+i]
	}
	return nil
}

// Candidates returns the number of backends that Pick can return.
func (v *View) Candidates(p *Pool) int {
	return len(v.PoolViews[p.Index].Backends) + len(v.PoolViews[p.Index].spare)
}

// isSound reports whether b is reachable and in normal service. A backend that is not sound gets only trial requests
// and requests that are tied to it, for example by a session.
func (b *Backend) isSound() bool {
	switch s := &b.Load.Stats; {
	case b.isAvoided():
		return false
	case !s.IsSuspended():
		return true
	case s.WasEjected():
		return false
	}
	// b is suspended: it fails more often than the rest of its pool, but has not been ejected. What happens now depends
	// on the balancer:
	//   - ewma avoids b.
	//   - Hashing balancers avoid b too, because by default they never eject it (see monitorPolicy). Setting
	//     max_ejected to 0 turns this off.
	//   - All others keep using b.
	c := b.Pool.Config
	return c.Balance != "ewma" && (!c.Hashes() || c.Outlier.MaxEjected == 0)
}

// serves reports whether b is healthy enough for a request. Normally b must be sound (see isSound). But a request with
// a hash key should stay on its backend, so by default it only requires that b accepts connections.
func (b *Backend) serves(hasKey bool) bool {
	if hasKey && !ejectsForAll(b.Pool.Config) {
		return !b.isAvoided()
	}
	return b.isSound()
}

// pickSpare returns the index of an untried spare backend, or -1. It prefers reachable backends, and then backups. Ties
// are broken by rendezvous hashing, which respects the weights and maps a key to the same backend each time, without
// needing a table.
func (c *poolView) pickSpare(key uint64, tried Tried) int {
	best, bestRank, bestCost := -1, 0, 0.0
	for k, b := range c.spare {
		if tried.has(b) {
			continue
		}
		rank, cost := 1, balance.RendezvousCost(key, balance.Hash(b.Address), float64(b.Config.Weight))
		if !b.isAvoided() {
			rank += 2
		}
		if k < c.backups {
			rank++
		}
		if rank > bestRank || rank == bestRank && cost < bestCost {
			best, bestRank, bestCost = k, rank, cost
		}
	}
	return best
}

// picker is a client for which a backend is picked: a request, or a TCP connection.
type picker interface {
	// HashKey returns the key for consistent hashing, or false if the client has none.
	HashKey(c *config.HashKey) (uint64, bool)
	// IsConnection reports whether this is a TCP connection or a tunnel, which will occupy its backend for a long time.
	IsConnection() bool
	// NeedsAnother reports whether a backup should be preferred to a backend that was already tried.
	NeedsAnother() bool
}

// IsConnection reports whether the request asks for a tunnel.
func (x *Exchange) IsConnection() bool { return x.Session.Request.Upgrade != "" }

// NeedsAnother implements picker.
func (x *Exchange) NeedsAnother() bool { return x.history.blamesBackend }

// HashKey hashes the part of the request that the pool's settings name, or by default the client's address. It returns
// false if the request lacks that part.
func (x *Exchange) HashKey(c *config.HashKey) (uint64, bool) {
	if hash := x.chosen().hash; hash != 0 {
		return hash, true
	}
	if c == nil || c.Client {
		return balance.HashAddress(x.Session.Client()), true
	}
	value := httpmsg.HashText(&x.Session, c)
	return balance.Hash(value), value != ""
}

// probe tests whether an unreachable backend has recovered, by connecting to it in the background. No request then has
// to wait for a backend that drops packets. probe returns false if each connection to this backend is specific to one
// client or host. In that case the client's own connection must serve as the test.
func (t *Thread) probe(b *Backend, client picker) bool {
	if _, isRequest := client.(*Exchange); !isRequest || b.Endpoint.isScoped() {
		return false
	}
	for range b.Endpoint.Reachability.prewarmFailures.Swap(0) {
		b.observe(t, &balance.Outcome{Result: balance.Unreachable}, lb.ConnectFailed)
	}
	limits := &b.Pool.Config.Connections
	var err *l7.Error
	switch {
	case b.Endpoint.Key.Protocol != config.HTTP1:
		_, err = t.connectionH2(nil, b.Endpoint, limits, "")
	case !b.Endpoint.atLimit(limits):
		err = t.dialIdle(b.Endpoint, limits)
	}
	if err != nil && err.Source == l7.FromUpstream {
		b.Endpoint.Reachability.prewarmFailures.Add(1)
	}
	return true
}

// maxSkipped is how many more times the balancer is asked if it picks a backend that is full or unreachable.
const maxSkipped = 4

// maxScanned is how many backends are scanned directly once maxSkipped is used up. If half of a pool is down, the
// chance that 64 backends in a row are down is one in 10^19.
const maxScanned = 64

// alternative is called when the balancer's pick, c.Backends[first], is full or fails isSound. It returns the index of
// a better backend, or `first` if there is none.
func (c *poolView) alternative(o balance.PickOptions, first int, hasKey bool) int {
	const unreachable, failing, full, ready = 0, 1, 2, 3
	rank := func(i int) int {
		switch b := c.Backends[i]; {
		case b.isAvoided():
			return unreachable
		case !b.serves(hasKey):
			return failing
		case !hasKey && !b.acceptsAtOnce():
			return full
		}
		return ready
	}
	best, bestRank, n := first, rank(first), len(c.Backends)
	o.Excluded = append(slices.Clone(o.Excluded), first)
	for range maxSkipped {
		i := c.Balancer.Pick(o)
		if i < 0 {
			return best
		}
		o.Excluded = append(o.Excluded, i)
		if r := rank(i); r == ready {
			return i
		} else if r > bestRank {
			best, bestRank = i, r
		}
	}
	// Choose among the ready backends at random, by weight. Taking the first one would be unfair: a backend that
	// follows ten unusable ones in the list would get their traffic as well as its own.
	least := math.Inf(1)
	for k := range min(n, maxScanned) {
		i := int((o.Key + uint64(k)) % uint64(n))
		switch r := rank(i); {
		case slices.Contains(o.Excluded, i):
		case r == ready:
			if cost := balance.RendezvousCost(o.Key, balance.Hash(c.Candidates[i].Name), float64(c.Candidates[i].Weight)); cost < least {
				best, bestRank, least = i, r, cost
			}
		case r > bestRank:
			best, bestRank = i, r
		}
	}
	return best
}
