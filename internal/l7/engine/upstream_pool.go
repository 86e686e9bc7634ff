package engine

import (
	"cmp"
	"crypto/tls"
	"sync"
	"sync/atomic"
	"unique"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

// Pool is the compiled form of a configured pool, with its backends.
type Pool struct {
	l7.Pool

	Config  *config.Pool
	Members []*Backend // in the order of Pool.Backends
	Index   int        // position in Snapshot.Pools
	*poolState
	// selected lists the backends to which the pool's queue may send its waiters. Each new view that contains this pool
	// updates the list.
	selected atomic.Pointer[[]*Backend]
	// checkStatuses lists the statuses that the health check accepts. If a client's request gets one of these statuses,
	// the health check takes that as proof that the backend is serving.
	checkStatuses config.Statuses
	secrets       [32]byte // digest of the TLS files

	indexOnce sync.Once
	byAddress map[string]*Backend // see memberAt

	// These connection settings apply when a filter picks an address that the pool does not list.
	settings    unique.Handle[endpointKey]
	unlistedTLS func() *tls.Config
}

// poolState is the part of a pool that survives reloads.
type poolState struct {
	admission

	monitor      balance.Monitor
	boundMonitor boundMonitor

	budget  RetryBudget
	queue   connpool.Queue       // holds the waiters that any backend can serve
	turns   *atomic.Uint64       // the balancer's turn counter, shared across the node; may be nil
	current atomic.Pointer[Pool] // this pool as it is in the latest view
	retired atomic.Bool          // the pool has been removed from the configuration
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

	// requests and connections enforce the backend's limits across the node's processes. Each is nil unless the pool
	// sets that limit.
	requests, connections *connpool.Permits
}

// ID returns the pool and the address.
func (b *Backend) ID() terms.BackendID { return terms.BackendID{Pool: b.PoolName, Address: b.Address} }

// load counts a worker process's requests to one backend, and survives reloads. The fields are grouped by cache line:
// first those that requests mostly read, then those that requests write. The size is a multiple of a cache line, so that
// the allocator aligns the struct to one.
type load struct {
	// Pending counts the requests waiting for this backend. A request in the pool's queue counts at the backend that
	// was first picked for it.
	Pending atomic.Int64
	drained atomic.Bool // no new requests: an operator has drained the backend, or it is fenced (upstream_fence.go)
	number  int32       // identifies this load in a telemetry.Batch
	// lastCheckStatus is the loop time of the last response whose status is in Pool.checkStatuses, or 0 if there was
	// none.
	lastCheckStatus atomic.Int64
	permits         *connpool.Permits             // publishes Active to the node's other processes; guarded by Engine.mu
	boundStats      atomic.Pointer[balance.Stats] // nil until boundMonitor needs it
	// nodeCountKey identifies this backend's counter in Engine.Limits. That counter sums the backend's load over all of
	// the node's workers; see balance.Options.InProgress.
	nodeCountKey uint64
	Failures     telemetry.Reasons

	Active atomic.Int64
	Stats  balance.Stats
	telemetry.Backend
	connected, unconnected atomic.Uint64 // see stats.BackendLoad
	aborted, unfinished    atomic.Int32  // see stats.BackendLoad
}

func (l *load) Begin() { l.Active.Add(1); l.Requests.Add(1) }

// isAvoided reports whether the last attempt to connect to b failed.
func (b *Backend) isAvoided() bool { return b.Endpoint.Reachability.IsAvoided() }

// candidate returns b as a balancer candidate, with b's name and counters, which survive reloads. The caller sets the
// weight.
func (b *Backend) candidate() balance.Candidate {
	return balance.Candidate{Name: b.Address, Active: &b.Load.Active, Stats: &b.Load.Stats}
}

// end removes a finished request or connection from b's load.
func (b *Backend) end() { b.Load.Active.Add(-1); b.requests.Settle() }

// shareLimits sets up shared counters for b, so that its pool's limits apply to all of the node's processes together.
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

// add appends a backend that uses e's connections.
func (p *Pool) add(c *config.Backend, e *Endpoint, l *load) *Backend {
	b := &Backend{Backend: l7.Backend{Address: c.Address, PoolName: p.Name, Weight: c.Weight}, Config: c, Pool: p, Endpoint: e, Load: l}
	p.Members, p.Backends = append(p.Members, b), append(p.Backends, &b.Backend)
	return b
}

// memberAt returns the backend with the given address, or nil. The index is built lazily, because discovery often
// replaces large pools and only Pick phases, sticky sessions and upgrades need this lookup.
func (p *Pool) memberAt(address string) *Backend {
	p.indexOnce.Do(func() {
		p.byAddress = make(map[string]*Backend, len(p.Members))
		for _, b := range p.Members {
			p.byAddress[b.Address] = b
		}
	})
	return p.byAddress[address]
}

// member looks up b in this configuration, by pool name and address. It returns nil if b has been removed. The lookup
// is needed because a filter may select a backend from an earlier configuration.
func (s *Snapshot) member(b *l7.Backend) *Backend {
	return s.Backend(terms.BackendID{Pool: b.PoolName, Address: b.Address})
}

// Has reports whether this configuration contains b, which may come from an earlier configuration.
func (s *Snapshot) Has(b *Backend) bool { return s.member(&b.Backend) != nil }

// Backend returns the backend with an ID, or nil.
func (s *Snapshot) Backend(id terms.BackendID) *Backend {
	if p := s.ByName[id.Pool]; p != nil {
		return p.memberAt(id.Address)
	}
	return nil
}

// NewPeerPool returns an empty pool whose backends will be other nodes. It belongs to no configuration.
func NewPeerPool(c *config.Pool) *Pool {
	return &Pool{Pool: l7.Pool{Name: c.Name}, Config: c, poolState: newPoolState()}
}

// AddPeerBackend adds another node to a pool from NewPeerPool. Connections to the node stay open as long as the
// returned backend is passed to KeepPeerBackends. They are replaced if the node's name, its address or the digest of
// the TLS secrets changes.
func (en *Engine) AddPeerBackend(pool *Pool, n state.CacheNode, secure *tls.Config, digest [32]byte) (*Backend, error) {
	en.mu.Lock()
	defer en.mu.Unlock()
	key := endpointKey{Address: n.Address.String(), Protocol: pool.Config.Protocol, secrets: digest, node: n.Name}
	e := en.endpoints[key.id()]
	if e == nil {
		var err error
		if e, err = newEndpoint(key, len(en.Threads)); err != nil {
			return nil, err
		}
		e.secure = &clientTLS{secure}
		en.endpoints[key.id()] = e
	}
	return pool.add(&config.Backend{Address: key.Address, Weight: n.Weight}, e, new(load)), nil
}

// KeepPeerBackends keeps the connections to the given nodes, and lets the connections to all other nodes close.
func (en *Engine) KeepPeerBackends(all []*Backend) {
	en.mu.Lock()
	defer en.mu.Unlock()
	en.peerBackends = all
	if en.Snapshot != nil {
		en.retireEndpoints()
	}
}
