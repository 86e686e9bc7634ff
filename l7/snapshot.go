package l7

import (
	"fmt"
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
	keyEnds    []string                   // see cacheKeyEnds
	nodeRoutes map[nodeRouteKey]nodeRoute // for requests of the nodes that share the cache
	filters    map[filterKey]builtFilter  // that the next snapshot can reuse
	challenges *challenges                // of the CA; nil: no certificate comes from ACME
}

// listener is a listener of a configuration, with its routes.
type listener struct {
	config *config.Listener
	index  *routeIndex // of its routes; nil: the protocol has none
	secure *serverTLS  // nil: plain
	pool   *builtPool  // of protocols tcp and tls, without a server name

	forNodes bool // it serves other nodes of the cluster
}

// Prepare builds a configuration for Commit. files has the contents of all files that cfg
// names, and gen is the number of the generation. Prepare fails if a filter or file is
// invalid, and never changes the running configuration.
func (p *Proxy) Prepare(gen uint64, cfg *config.Config, files map[string][]byte) (*Snapshot, error) {
	s := &Snapshot{
		generation: gen,
		config:     cfg,
		limits:     limitsOf(cfg),
		via:        newViaTexts(cfg.ProxyHeaders.Via),
		listeners:  map[string]*listener{},
		byName:     map[string]*builtPool{},
	}
	secrets := p.newSecretReader(files)
	pools := s.byName
	for _, c := range cfg.Pools {
		pool, err := p.buildPool(c, len(s.pools), secrets)
		if err != nil {
			return nil, fmt.Errorf("pool %s: %w", c.Name, err)
		}
		s.pools = append(s.pools, pool)
		pools[c.Name] = pool
	}
	if err := p.buildListeners(s, secrets); err != nil {
		return nil, err
	}
	filters := p.newFilterBuilder(cfg, secrets)
	s.filters = filters.new
	routes := make([]*builtRoute, len(cfg.Routes))
	for i, c := range cfg.Routes {
		var err error
		if routes[i], err = buildRoute(c, i, pools, filters); err != nil {
			return nil, fmt.Errorf("routes[%d]: %w", i, err)
		}
	}
	if err := s.indexRoutes(routes); err != nil {
		return nil, err
	}
	s.routes = routes
	protectIdentities(routes, pools)
	s.keyEnds = cacheKeyEnds(routes)
	if cfg.Cluster != nil && (cfg.Cache.Share || slices.ContainsFunc(routes, (*builtRoute).countsInCluster)) {
		s.listeners[nodesName] = p.newNodesListener(cfg.Cluster.CacheBind())
	}
	if cfg.Cluster != nil && cfg.Cache.Share {
		s.nodeRoutes = nodeRoutes(routes)
	}
	if _, err := newView(s, runtimeState{old: p.view.Load(), unchanged: true}); err != nil {
		return nil, err
	}
	p.storeSecrets(secrets)
	return s, nil
}

func (p *Proxy) buildListeners(s *Snapshot, secrets *secretReader) (err error) {
	onDemand := s.config.OnDemandCertificates(secrets.files)
	for _, c := range s.config.Listeners {
		l := &listener{config: c, pool: s.byName[c.Pool]}
		if c.TLS != nil {
			protocols, more := httpProtocols, onDemand
			if c.Protocol == config.ListenTLS {
				protocols, more = c.TLS.ALPN, nil
			} else if !c.HTTP2 {
				protocols = httpProtocols[1:]
			}
			if l.secure, err = p.buildServerTLS(c.TLS, protocols, more, secrets); err != nil {
				return fmt.Errorf("listener %s: %w", c.Name, err)
			}
			l.secure.listener, l.secure.onDemand = c.Name, s.config.ACME.OnDemand != nil && c.Protocol == config.ListenHTTPS
		}
		s.listeners[c.Name] = l
	}
	if s.challenges, err = newChallenges(s.config, secrets.files); err != nil {
		return err
	}
	for _, l := range s.listeners {
		if l.secure != nil {
			l.secure.challenges = s.challenges
		}
	}
	return nil
}

// has reports whether s, which may be nil, shares a pool with another snapshot.
func (s *Snapshot) has(p *builtPool) bool {
	return s != nil && p.index < len(s.pools) && s.pools[p.index] == p
}

func limitsOf(c *config.Config) h1.Limits {
	return h1.Limits{Head: int(c.Limits.Head), URI: int(c.Limits.URI), Fields: c.Limits.Fields, Keep: c.ProxyHeaders.Keeps}
}

// indexRoutes builds the route index of each listener. Listeners with the same routes
// share one, which in most configurations is the only one.
func (s *Snapshot) indexRoutes(all []*builtRoute) error {
	var built []*routeIndex
	for _, c := range s.config.Listeners {
		if !c.Protocol.HasRoutes() {
			continue
		}
		var routes []*routeRule
		for _, r := range all {
			if r.rule.isOn(c.Name) {
				routes = append(routes, r.rule)
			}
		}
		same := slices.IndexFunc(built, func(x *routeIndex) bool { return slices.Equal(x.routes, routes) })
		if same < 0 {
			x, err := newRouteIndex(routes)
			if err != nil {
				return fmt.Errorf("listener %s: %w", c.Name, err)
			}
			same, built = len(built), append(built, x)
		}
		s.listeners[c.Name].index = built[same]
	}
	return nil
}

func buildRoute(c *config.Route, index int, pools map[string]*builtPool, m *filterBuilder) (*builtRoute, error) {
	r, err := m.route(c, index)
	if err != nil {
		return nil, err
	}
	refs := c.Split
	if c.Pool != "" {
		refs = []config.WeightedRef{{Pool: c.Pool, Weight: 1}}
	}
	for _, ref := range refs {
		pool := pools[ref.Pool]
		if pool == nil {
			return nil, fmt.Errorf("no pool %q", ref.Pool)
		}
		r.splits = append(r.splits, split{pool, ref.Weight})
	}
	return r, nil
}

// buildPool returns the running pool if neither its configuration nor its files have changed.
func (p *Proxy) buildPool(c *config.Pool, index int, r *secretReader) (*builtPool, error) {
	pool := &builtPool{Pool: Pool{Config: c}, index: index, budget: p.budget(c.Name), needsLatency: c.Balance == "ewma"}
	if c.Protocol == config.HTTP2 && c.Check != nil && c.Check.HTTP != "" {
		pool.checkStatuses = c.Check.Expect
	}
	if c.Outlier != nil {
		pool.maxFailures = int32(c.Outlier.Consecutive5xx)
	}
	key := endpointKey{protocol: c.Protocol, noTLS: c.TLS == nil, sendsProxyHeader: c.ProxyProtocol != "", bind: c.Bind}
	if c.TLS != nil {
		key.tls, key.secrets = *c.TLS, r.digest(caFile(c.TLS), c.TLS.Cert, c.TLS.Key)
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
func (p *Proxy) endpoint(key endpointKey, r *secretReader) (*endpoint, error) {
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
		if e.secure, err = buildClientTLS(&key, r); err != nil {
			return nil, err
		}
	}
	p.endpoints[key] = e
	return e, nil
}

func (p *Proxy) load(id lb.BackendID) *load {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.loads[id] == nil {
		p.loads[id] = new(load)
	}
	return p.loads[id]
}

func (p *Proxy) budget(pool string) *retryBudget {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.budgets[pool] == nil {
		p.budgets[pool] = new(retryBudget)
	}
	return p.budgets[pool]
}
