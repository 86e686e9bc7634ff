package l7

import (
	"os"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/l7/internal/cachestore"
)

// httpCache is the HTTP cache of a worker. Its methods may be called concurrently.
type httpCache struct {
	ownerWait time.Duration // see defaultOwnerWait

	engine  *engine
	peers   *peerChannel
	threads []*cacheThread
	memory  cacheMemory
	index   atomic.Pointer[cacheIndex]
}

// newHTTPCache adds a cache to an engine that does not run yet. shared is from CacheMemory and disks from CacheDisks.
// If shared is nil, the cache creates its own memory when a route needs it.
func newHTTPCache(en *engine, channel *peerChannel, shared *os.File, disks []CacheDisk) *httpCache {
	c := &httpCache{ownerWait: defaultOwnerWait, engine: en, peers: channel, memory: cacheMemory{shared: shared, disks: disks, log: en.log}}
	for _, t := range en.threads {
		c.threads = append(c.threads, &cacheThread{thread: t, cache: c, fromOwners: map[*cacheFetch]struct{}{}})
	}
	en.threads[0].onSweep(c.threads[0].resendInvalidations)
	channel.handle("GET", c.serveNode)
	channel.handle(methodInvalidate, c.invalidateForNode)

	return c
}

// close unmaps the store. Call it after the loops have ended.
func (p *httpCache) close() { p.memory.close() }

// owners returns the nodes that share the cache, or nil if this node has its own.
func (p *httpCache) owners() *peerSet {
	if v := p.engine.view.Load(); v == nil || !v.config.Cache.Share {
		return nil
	}
	return p.peers.nodes()
}

// ownersChanged makes fetches give up the nodes that no longer own their response.
func (p *httpCache) ownersChanged() {
	for _, t := range p.threads {
		t.loop.Post(t.leaveFormerOwners)
	}
}

// cacheIndex has the caches of one configuration.
type cacheIndex struct {
	snapshot   *Snapshot
	caches     map[*builtRoute]*routeCache
	keyEnds    []string                   // see cacheKeyEnds
	nodeRoutes map[nodeRouteKey]nodeRoute // for requests of the nodes that share the cache
}

// indexOf returns the index of a configuration. It keeps the last one.
func (p *httpCache) indexOf(s *Snapshot) *cacheIndex {
	if last := p.index.Load(); last != nil && last.snapshot == s {
		return last
	}
	x := &cacheIndex{snapshot: s, caches: map[*builtRoute]*routeCache{}}
	for _, r := range s.routes {
		for i := range r.chain.filters {
			if c, ok := r.chain.filters[i].stage.(*routeCache); ok {
				x.caches[r] = c
			}
		}
	}
	if x.keyEnds = x.cacheKeyEnds(); s.config.Cluster != nil && s.config.Cache.Share {
		x.nodeRoutes = x.routesForNodes()
	}
	p.index.Store(x)
	return x
}

// all returns the routes that have a cache, in the order of the configuration.
func (x *cacheIndex) all(yield func(*builtRoute, *routeCache) bool) {
	for _, r := range x.snapshot.routes {
		if c := x.caches[r]; c != nil && !yield(r, c) {
			return
		}
	}
}

// cacheThread is the cache state of one thread.
type cacheThread struct {
	*thread
	cache *httpCache

	store      *cachestore.Store // of writer
	writer     *cachestore.Writer
	flights    map[string]*cacheFlight
	unused     freelist[cacheFlight, *cacheFlight]
	readers    freelist[cacheReader, *cacheReader]
	fetches    freelist[cacheFetch, *cacheFetch]
	fields     []Field // memory for the fields of one message, see keep
	counts     cacheCounts
	sender     invalidationSender
	fromOwners map[*cacheFetch]struct{} // fetches that have an exchange with another node
}

// keep makes the memory of fields usable for others. It clears them, because their strings would
// keep other memory alive.
func (t *cacheThread) keep(fields []Field) {
	clear(fields)
	t.fields = fields[:0]
}

// cacheWriter returns the thread's writer.
func (t *cacheThread) cacheWriter(s *cachestore.Store) *cachestore.Writer {
	if t.store != s {
		t.store, t.writer = s, s.NewWriter()
	}
	return t.writer
}
