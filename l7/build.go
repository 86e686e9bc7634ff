package l7

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/config"
)

// snapshotBuilder builds the configurations of an engine.
type snapshotBuilder struct {
	engine  *engine
	filters map[string]Builder // by their name in the configuration
	stages  []stageBuilder
	// clusterSecret makes the keys of filters with Rate the same on all nodes, see quota.Table.Counts.
	clusterSecret func() *[32]byte
}

// stageBuilder returns the stage for filters[at] of a route, or nil if that filter needs none of this kind. The filters
// after it have their stages already.
type stageBuilder func(c *config.Config, r *config.Route, filters []builtFilter, at int, files *secretReader) (stage, error)

// Prepare builds a configuration for Commit. files has the contents of all files that cfg
// names, and gen is the number of the generation. Prepare fails if a filter or file is
// invalid, and never changes the running configuration.
func (p *snapshotBuilder) Prepare(gen uint64, cfg *config.Config, files map[string][]byte) (*Snapshot, error) {
	s := &Snapshot{
		generation: gen,
		config:     cfg,
		limits:     limitsOf(cfg),
		via:        newViaTexts(cfg.ProxyHeaders.Via),
		listeners:  map[string]*listener{},
		byName:     map[string]*builtPool{},
	}
	secrets := p.engine.certificates.newSecretReader(files)
	pools := s.byName
	for _, c := range cfg.Pools {
		pool, err := p.engine.buildPool(c, len(s.pools), secrets)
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
	if err := indexRoutes(s, routes); err != nil {
		return nil, err
	}
	s.routes = routes
	protectIdentities(routes, pools)

	if err := p.engine.check(s); err != nil {
		return nil, err
	}
	p.engine.certificates.storeSecrets(secrets)
	return s, nil
}

func (p *snapshotBuilder) buildListeners(s *Snapshot, secrets *secretReader) (err error) {
	if s.serverTLS, s.challenges, err = p.engine.certificates.buildListeners(s.config, secrets); err != nil {
		return err
	}
	for _, c := range s.config.Listeners {
		s.listeners[c.Name] = &listener{config: c, pool: s.byName[c.Pool], secure: s.serverTLS[c.Name]}
	}
	return nil
}

// indexRoutes builds the route index of each listener. Listeners with the same routes
// share one, which in most configurations is the only one.
func indexRoutes(s *Snapshot, all []*builtRoute) error {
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
