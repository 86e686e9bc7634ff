package l7

import (
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/h1"
)

// Snapshot is a complete configuration in the form that requests use. It never changes.
type Snapshot struct {
	generation uint64
	config     *config.Config
	limits     h1.Limits
	via        viaTexts
	listeners  map[string]*listener
	routes     []*builtRoute
	pools      []*builtPool
	byName     map[string]*builtPool
	filters    map[filterKey]builtFilter // that the next snapshot can reuse
	serverTLS  map[string]*serverTLS     // by listener
	challenges *challenges               // of the CA; nil: no certificate comes from ACME
}

// listener is a listener of a configuration, with its routes.
type listener struct {
	config *config.Listener
	index  *routeIndex // of its routes; nil: the protocol has none
	secure *serverTLS  // nil: plain
	pool   *builtPool  // of protocols tcp and tls, without a server name

	// serve handles the requests of other nodes in place of routes. It is nil on listeners for clients.
	serve func(*exchange)
}

// peerListener is the name of the listener for other nodes, and of the pool that they are, in metrics. It can't be the
// name of a listener or pool in a configuration.
const peerListener = "(cache)"

// forNodes reports whether the listener serves other nodes of the cluster.
func (l *listener) forNodes() bool { return l.serve != nil }

// has reports whether s, which may be nil, shares a pool with another snapshot.
func (s *Snapshot) has(p *builtPool) bool {
	return s != nil && p.index < len(s.pools) && s.pools[p.index] == p
}

func limitsOf(c *config.Config) h1.Limits {
	return h1.Limits{Head: int(c.Limits.Head), URI: int(c.Limits.URI), Fields: c.Limits.Fields, Keep: c.ProxyHeaders.Keeps}
}

// buildPool returns the running pool if neither its configuration nor its files have changed.
func (p *engine) buildPool(c *config.Pool, index int, r *secretReader) (*builtPool, error) {
	pool := &builtPool{Pool: Pool{Config: c}, index: index, budget: p.budget(c.Name), needsLatency: c.Balance == "ewma"}
	if c.Protocol == config.HTTP2 && c.Check != nil && c.Check.HTTP != "" {
		pool.checkStatuses = c.Check.Expect
	}
	if c.Outlier != nil {
		pool.maxFailures = int32(c.Outlier.Consecutive5xx)
	}
	key := endpointKey{protocol: c.Protocol, noTLS: c.TLS == nil, sendsProxyHeader: c.ProxyProtocol != "", bind: c.Bind}
	if c.TLS != nil {
		key.tls, key.secrets = *c.TLS, r.clientDigest(c.TLS)
	}
	pool.secrets = key.secrets
	if v := p.view.Load(); v != nil && index < len(v.pools) {
		if old := v.pools[index]; old.Config == c && old.secrets == pool.secrets {
			return old, nil
		}
	}
	for _, b := range c.Backends {
		key.address = b.Address
		e, err := p.endpoint(key, r)
		if err != nil {
			return nil, err
		}
		pool.add(b, e, p.load(lb.BackendID{Pool: c.Name, Address: b.Address}))
	}
	return pool, nil
}

// endpoint returns the endpoint with this key, which an older generation may have created.
func (p *engine) endpoint(key endpointKey, r *secretReader) (*endpoint, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.endpoints[key]; e != nil {
		return e, nil
	}
	e, err := newEndpoint(key, len(p.threads))
	if err != nil {
		return nil, err
	}
	if !key.noTLS {
		e.secure = new(clientTLS)
		if e.secure.config, err = r.clientConfig(&key.tls, key.protocol, key.address); err != nil {
			return nil, err
		}
	}
	p.endpoints[key] = e
	return e, nil
}

func (p *engine) load(id lb.BackendID) *load {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.loads[id] == nil {
		p.loads[id] = new(load)
	}
	return p.loads[id]
}

func (p *engine) budget(pool string) *retryBudget {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.budgets[pool] == nil {
		p.budgets[pool] = new(retryBudget)
	}
	return p.budgets[pool]
}

// isMisdirected reports whether the request is for a host whose connections are forwarded without
// decryption. A browser sends it on a connection for another host if the certificate of that one
// is valid for both (RFC 9113, section 9.1.1). After a 421 it opens a new connection.
func (l *listener) isMisdirected(host string) bool {
	return l != nil && l.config.Passthrough != nil && l.config.PassthroughFor(host) != ""
}

// expectsProxyHeader reports whether a connection from this address begins with a PROXY
// header. That depends on the configured networks only. If the proxy detected the header
// instead, any client could forge its address.
func (l *listener) expectsProxyHeader(from netip.Addr) bool {
	if l.config.ProxyProtocol == nil {
		return false
	}
	for _, network := range l.config.ProxyProtocol.From {
		if network.Contains(from) {
			return true
		}
	}
	return false
}

// soleClient returns the address of a peer, or the invalid one if the peer carries many clients.
func (v *view) soleClient(l *listener, peer netip.Addr) netip.Addr {
	if l.forNodes() || l.expectsProxyHeader(peer) || v.trusts(peer) {
		return netip.Addr{}
	}
	return peer
}

// hasFilter reports whether a filter of any route has this role.
func (s *Snapshot) hasFilter(role config.Role) bool {
	return slices.ContainsFunc(s.routes, func(r *builtRoute) bool { return r.rule.role.Has(role) })
}
