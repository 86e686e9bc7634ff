package l7

import (
	"crypto/tls"
	"slices"
	"sync/atomic"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/state"
)

// builtPool is a pool of a configuration, with its backends.
type builtPool struct {
	Pool

	members       []*builtBackend // in the order of Pool.Backends
	index         int             // in Snapshot.pools
	budget        *retryBudget
	needsLatency  bool            // the balancer uses latencies
	maxFailures   int32           // failures in a row that start an outlier detection; 0: no outlier policy
	checkStatuses config.Statuses // responses with these statuses replace a health check; empty: none do
	secrets       [32]byte        // digest of the files for TLS
}

// builtBackend is one server of a pool.
type builtBackend struct {
	Backend

	id       lb.BackendID
	pool     *builtPool
	endpoint *endpoint
	load     *load
}

// load counts the requests of a worker process to a backend. It survives reloads. As in
// endpoint, the fields that each request uses come first.
type load struct {
	active   atomic.Int64
	pending  atomic.Int64 // requests in the queue of the endpoint
	requests atomic.Uint64
	drained  atomic.Bool // an operator keeps new requests away
	responseStats

	failures        atomic.Uint64
	lastCheckStatus atomic.Int64 // loop time of the last status in Pool.checkStatuses; 0: none
}

func (l *load) begin()  { l.active.Add(1); l.requests.Add(1) }
func (l *load) end()    { l.active.Add(-1) }
func (l *load) failed() { l.failures.Add(1) }

// add appends a backend whose connections are those of e.
func (p *builtPool) add(c *config.Backend, e *endpoint, l *load) *builtBackend {
	b := &builtBackend{Backend: Backend{Config: c, PoolName: p.Name(), Index: len(p.members)}, pool: p, endpoint: e, load: l}
	b.id = b.ID()
	p.members, p.Backends = append(p.members, b), append(p.Backends, &b.Backend)
	return b
}

// member returns the backend of this configuration for one that a filter selected, which may belong to an earlier
// configuration. It returns nil if the backend was removed.
func (s *Snapshot) member(b *Backend) *builtBackend {
	p := s.byName[b.PoolName]
	if p != nil && uint(b.Index) < uint(len(p.Backends)) && p.Backends[b.Index] == b {
		return p.members[b.Index]
	}
	return s.backend(b.ID())
}

// backend returns the backend with an ID, or nil.
func (s *Snapshot) backend(id lb.BackendID) *builtBackend {
	if p := s.byName[id.Pool]; p != nil {
		if i := slices.IndexFunc(p.members, func(b *builtBackend) bool { return b.id == id }); i >= 0 {
			return p.members[i]
		}
	}
	return nil
}

// newPeerPool returns an empty pool for other nodes, which belongs to no configuration.
func newPeerPool(c *config.Pool) *builtPool {
	return &builtPool{Pool: Pool{Config: c}, budget: new(retryBudget)}
}

// addPeerBackend adds another node to such a pool. Its connections stay while the node, its address and the digest of
// the TLS secrets are the same, and keepPeerBackends lists it.
func (p *engine) addPeerBackend(pool *builtPool, n state.CacheNode, secure *tls.Config, digest [32]byte) (*builtBackend, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	key := endpointKey{address: n.Address.String(), protocol: pool.Config.Protocol, secrets: digest, node: n.Name}
	e := p.endpoints[key]
	if e == nil {
		var err error
		if e, err = newEndpoint(key, len(p.threads)); err != nil {
			return nil, err
		}
		e.secure = &clientTLS{secure}
		p.endpoints[key] = e
	}
	return pool.add(&config.Backend{Address: key.address, Weight: n.Weight}, e, new(load)), nil
}

// keepPeerBackends lets the connections to all other nodes than these close.
func (p *engine) keepPeerBackends(all []*builtBackend) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.peerBackends = all; p.snapshot != nil {
		p.retireEndpoints()
	}
}
