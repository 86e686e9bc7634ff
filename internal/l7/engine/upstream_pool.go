package engine

import (
	"cmp"
	"crypto/tls"
	"sync"
	"sync/atomic"
	"unique"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/l7"
)

// Pool is a pool of a configuration, with its backends.
type Pool struct {
	l7.Pool

	Config  *config.Pool
	Members []*Backend // in the order of Pool.Backends
	Index   int        // in Snapshot.Pools
	*poolState
	selected      atomic.Pointer[[]*Backend] // poolView.Backends of the last view with this pool, for its queue
	checkStatuses config.Statuses            // responses with these statuses show the health checks that a backend serves
	secrets       [32]byte                   // digest of the files for TLS

	indexOnce sync.Once
	byAddress map[string]*Backend // see memberAt

	// Unlisted backends have these settings.
	settings    unique.Handle[endpointKey]
	unlistedTLS func() *tls.Config
}

// poolState is the part of a pool that survives reloads.
type poolState struct {
	admission

	monitor balance.Monitor
	// boundMonitor compares the latencies of requests with a session or a key. It steers nothing, and only informs the operator.
	boundMonitor balance.Monitor

	budget  RetryBudget
	queue   connpool.Queue       // of the waiters that any backend can serve
	turns   *atomic.Uint64       // of the node; may be nil
	current atomic.Pointer[Pool] // of the last view
	retired atomic.Bool          // the configuration no longer has the pool
}

func newPoolState() *poolState {
	return &poolState{admission: admission{outage: outage{since: new(atomic.Uint64)}}}
}

// Backend is one server of a pool.
type Backend struct {
	l7.Backend

	Config   *config.Backend
	Pool     *Pool
	Endpoint *Endpoint
	Load     *load

	requests, connections *connpool.Permits // of the node; nil unless the pool sets that limit
}

// ID returns the pool and the address.
func (b *Backend) ID() lb.BackendID { return lb.BackendID{Pool: b.PoolName, Address: b.Address} }

// load counts the requests of a worker process to a backend. It survives reloads. Requests
// read its first cache line, and write the second one.
type load struct {
	Pending         atomic.Int64      // requests that wait for it; those in the queue of the pool count at their first choice
	drained         atomic.Bool       // an operator or a fence keeps new requests away
	lastCheckStatus atomic.Int64      // loop time of the last status in Pool.checkStatuses; 0: none
	permits         *connpool.Permits // mirrors Active; Engine.mu guards it
	number          int               // for telemetry.Batch
	nodeCountKey    uint64            // under this key, Engine.Limits counts balance.Options.InProgress
	Failures        telemetry.Reasons

	Active atomic.Int64
	Stats  balance.Stats
	telemetry.Backend
	connected, unconnected atomic.Uint64 // see stats.BackendLoad
	boundStats             balance.Stats // see poolState.boundMonitor
	_                      [8]byte       // a size that the allocator aligns to cache lines
}

func (l *load) Begin() { l.Active.Add(1); l.Requests.Add(1) }

// isAvoided reports whether the last connection failed.
func (b *Backend) isAvoided() bool { return b.Endpoint.Reachability.IsAvoided() }

// candidate returns the name and the counters, which survive reloads, without a weight.
func (b *Backend) candidate() balance.Candidate {
	return balance.Candidate{Name: b.Address, Active: &b.Load.Active, Stats: &b.Load.Stats}
}

// end counts the end of a request or connection.
func (b *Backend) end() { b.Load.Active.Add(-1); b.requests.Settle() }

// shareLimits makes the limits that the pool of b sets count for all processes of the node.
func (en *Engine) shareLimits(b *Backend) {
	en.mu.Lock()
	defer en.mu.Unlock()
	if b.Pool.Config.Connections.Requests > 0 {
		b.requests = cmp.Or(b.Load.permits, en.permits.Count("requests "+b.ID().String(), &b.Load.Active))
		b.Load.permits = b.requests
	}
	if e := b.Endpoint; !b.Pool.Config.Connections.DefaultPerBackend {
		b.connections = cmp.Or(e.permits.Load(), en.permits.Count("connections "+b.Address, &e.Open))
		e.permits.Store(b.connections)
	}
}

// add appends a backend whose connections are those of e.
func (p *Pool) add(c *config.Backend, e *Endpoint, l *load) *Backend {
	b := &Backend{Backend: l7.Backend{Address: c.Address, PoolName: p.Name, Weight: c.Weight}, Config: c, Pool: p, Endpoint: e, Load: l}
	p.Members, p.Backends = append(p.Members, b), append(p.Backends, &b.Backend)
	return b
}

// memberAt returns the member with an address, or nil. The first call builds the index, because discovery replaces large
// pools often, and only Pick phases and upgrades look members up.
func (p *Pool) memberAt(address string) *Backend {
	p.indexOnce.Do(func() {
		p.byAddress = make(map[string]*Backend, len(p.Members))
		for _, b := range p.Members {
			p.byAddress[b.Address] = b
		}
	})
	return p.byAddress[address]
}

// member returns the backend of this configuration for one that a filter selected, which may belong to an earlier
// configuration. It returns nil if the backend was removed.
func (s *Snapshot) member(b *l7.Backend) *Backend {
	return s.Backend(lb.BackendID{Pool: b.PoolName, Address: b.Address})
}

// Has reports whether the configuration has a backend of this or an earlier one.
func (s *Snapshot) Has(b *Backend) bool { return s.member(&b.Backend) != nil }

// Backend returns the backend with an ID, or nil.
func (s *Snapshot) Backend(id lb.BackendID) *Backend {
	if p := s.ByName[id.Pool]; p != nil {
		return p.memberAt(id.Address)
	}
	return nil
}

// NewPeerPool returns an empty pool for other nodes, which belongs to no configuration.
func NewPeerPool(c *config.Pool) *Pool {
	return &Pool{Pool: l7.Pool{Name: c.Name}, Config: c, poolState: newPoolState()}
}

// AddPeerBackend adds another node to such a pool. Its connections stay while the node, its address and the digest of
// the TLS secrets are the same, and KeepPeerBackends lists it.
func (en *Engine) AddPeerBackend(pool *Pool, n state.CacheNode, secure *tls.Config, digest [32]byte) (*Backend, error) {
	en.mu.Lock()
	defer en.mu.Unlock()
	key := endpointKey{Address: n.Address.String(), Protocol: pool.Config.Protocol, secrets: digest, node: n.Name}
	e := en.endpoints[key]
	if e == nil {
		var err error
		if e, err = newEndpoint(key, len(en.Threads)); err != nil {
			return nil, err
		}
		e.secure = &clientTLS{secure}
		en.endpoints[key] = e
	}
	return pool.add(&config.Backend{Address: key.Address, Weight: n.Weight}, e, new(load)), nil
}

// KeepPeerBackends lets the connections to all other nodes than these close.
func (en *Engine) KeepPeerBackends(all []*Backend) {
	en.mu.Lock()
	defer en.mu.Unlock()
	if en.peerBackends = all; en.Snapshot != nil {
		en.retireEndpoints()
	}
}
