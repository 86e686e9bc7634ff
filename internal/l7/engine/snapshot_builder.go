package engine

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/clientip"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// SnapshotBuilder builds the configurations of an engine.
type SnapshotBuilder struct {
	Engine  *Engine
	Filters map[string]stock.Builder // keyed by the filter's name in the configuration
	// Folder builds the stage for a route's files, or for its X-Accel-Redirect.
	Folder func(*config.Config, *config.Route, *config.Folder) Folder
	Stages []StageBuilder
	// ClusterSecret returns a secret that all nodes share. Cluster-wide rate limits derive their counter keys from it,
	// so that every node computes the same keys. See quota.Table.Counts.
	ClusterSecret func() *[32]byte
}

// StageBuilder builds one kind of stage, such as the cache, for the filter at index `at`. It returns nil if that filter
// needs no such stage. The filters are processed in reverse order, so a builder can use the stages of later filters.
type StageBuilder func(c *config.Config, r *config.Route, filters []Filter, at int, files *certs.Files) (Stage, error)

// Prepare builds a configuration for Commit. files holds the contents of all files that cfg names, and gen is the
// generation number. Prepare fails if a filter or file is invalid, and never changes the running configuration.
func (sb *SnapshotBuilder) Prepare(gen uint64, cfg *config.Config, files map[string][]byte) (*Snapshot, error) {
	s := &Snapshot{
		generation: gen,
		Config:     cfg,
		Limits:     LimitsOf(cfg),
		via:        httpmsg.NewViaTexts(cfg.ProxyHeaders.Via),
		Listeners:  map[string]*Listener{},
		ByName:     map[string]*Pool{},
	}
	secrets := sb.Engine.Certificates.NewFiles(files)
	pools := s.ByName
	all := cfg.Pools
	if slices.ContainsFunc(cfg.Routes, (*config.Route).OnlyPicks) {
		all = append(slices.Clip(all), config.DefaultPool())
	}
	for _, c := range all {
		pool, err := sb.Engine.buildPool(c, len(s.Pools), secrets)
		if err != nil {
			return nil, fmt.Errorf("pool %s: %w", c.Name, err)
		}
		s.Pools = append(s.Pools, pool)
		pools[c.Name] = pool
	}
	var err error
	if s.files, err = route.NewFiles(cfg, files); err != nil {
		return nil, err
	}
	if v := sb.Engine.View.Load(); v != nil {
		s.files.Inherit(v.files)
		defer s.files.Inherit(nil)
	}
	if err := sb.buildListeners(s, secrets); err != nil {
		return nil, err
	}
	filters := sb.newFilterBuilder(cfg, secrets, s.files)
	s.filters, s.parsed, s.geoIP = filters.new, filters.parsed, s.files.GeoIP
	if err := filters.listeners(s); err != nil {
		return nil, err
	}
	routes := make([]*Route, len(cfg.Routes))
	for i, c := range cfg.Routes {
		var err error
		routes[i], err = buildRoute(c, i, pools, filters)
		if err != nil {
			return nil, fmt.Errorf("routes[%d]: %w", i, err)
		}
	}
	if err := indexRoutes(s, routes); err != nil {
		return nil, err
	}
	s.Routes = routes
	if s.https, err = route.NewHTTPS(sitesOf(s), filters.lists); err != nil {
		return nil, err
	}
	if v := sb.Engine.View.Load(); v != nil {
		s.formerBinds = formerBinds(v.Snapshot, s)
	}
	s.banRules = sb.Engine.banRules(s.Config, s.Allowed)
	s.Background, s.Unstarted = filters.background(), filters.unstarted
	s.Cleaner, s.guards, s.Redact = newCleaner(s), newGuards(s), newRedactor(s)
	s.challenged = newChallengedPools(s)
	sb.Engine.inheritChallenges(s)
	s.digestReserved()
	if err := filters.joinRoutes(s); err != nil {
		return nil, err
	}
	if err := sb.Engine.Check(s); err != nil {
		return nil, err
	}
	sb.Engine.Certificates.Keep(secrets)
	return s, nil
}

func (sb *SnapshotBuilder) buildListeners(s *Snapshot, secrets *certs.Files) (err error) {
	s.trusted, err = clientip.New(&s.Config.Trusted, &s.files.Files)
	if err != nil {
		return fmt.Errorf("trusted: %w", err)
	}
	if v := sb.Engine.View.Load(); v != nil {
		s.Blocked = v.Blocked
	}
	_, lists := s.Config.Protect.Blocks()
	s.Blocked, err = s.Blocked.Of(lists, secrets.Files)
	if err != nil {
		return fmt.Errorf("protect.block: %w", err)
	}
	s.Allowed = s.Config.Protect.Allowed(secrets.Files)
	s.serverTLS, s.challenges, err = sb.Engine.Certificates.BuildListeners(s.Config, secrets)
	if err != nil {
		return err
	}
	for _, c := range s.Config.Listeners {
		l := &Listener{Config: c, Pool: s.ByName[c.Pool], Secure: s.serverTLS[c.Name]}
		if c.ProxyProtocol != nil {
			if l.ProxySenders, err = config.JoinNetworks(c.ProxyProtocol.From, &s.files.Files); err != nil {
				return fmt.Errorf("listener %s: proxy_protocol: %w", c.Name, err)
			}
		}
		s.Listeners[c.Name] = l
	}
	return nil
}

// indexRoutes builds each listener's route index. Listeners with the same routes share an index, so most configurations
// need only one.
func indexRoutes(s *Snapshot, all []*Route) error {
	var built []*route.Table
	pools := route.GroupPools(s.Config)
	for _, c := range s.Config.Listeners {
		if !c.Protocol.HasRoutes() {
			continue
		}
		var routes []*route.Rule
		for _, r := range all {
			if r.rule.IsOn(c.Name) {
				routes = append(routes, r.rule)
			}
		}
		common := s.Listeners[c.Name].Common
		rewrites := common != nil && common.role.Has(config.RewritesPath)
		same := slices.IndexFunc(built, func(x *route.Table) bool { return x.RewritesPath == rewrites && slices.Equal(x.Routes, routes) })
		if same < 0 {
			x, err := route.NewTable(routes)
			if err != nil {
				return fmt.Errorf("listener %s: %w", c.Name, err)
			}
			x.RewritesPath, x.Pools = rewrites, pools
			same, built = len(built), append(built, x)
		}
		s.Listeners[c.Name].Index = built[same]
	}
	return nil
}

// sitesOf returns the listeners that have routes.
func sitesOf(s *Snapshot) (all []*route.Site) {
	for _, c := range s.Config.Listeners {
		l := s.Listeners[c.Name]
		if l.Index == nil {
			continue
		}
		site := &route.Site{Config: c, Table: l.Index, HasCertificate: l.Secure.HasCertificate}
		for i := range c.Filters {
			site.Roles = append(site.Roles, l.Common.Unrouted.Chain.Filters[i].Role())
		}
		all = append(all, site)
	}
	return all
}

func buildRoute(c *config.Route, index int, pools map[string]*Pool, m *filterBuilder) (*Route, error) {
	r, err := m.route(c, index)
	if err != nil {
		return nil, err
	}
	r.Patterns = r.rule.Patterns()
	if c.Respond != nil && c.Respond.File != "" {
		content, ok := m.files.Files[c.Respond.File]
		if !ok {
			return nil, fmt.Errorf("file %s was not read", c.Respond.File)
		}
		r.file = httpmsg.NewFile(content, m.files.Digest(c.Respond.File))
	}
	if c.Files != nil {
		r.Folder = m.Folder(m.config, c, c.Files)
	}
	if f := c.AccelRedirect.Files(); f != nil {
		r.accel = m.Folder(m.config, c, f)
	}
	r.Splits = m.onePool[c.Pool]
	if r.Splits != nil {
		return r, nil
	}
	refs := c.Split
	if c.Pool != "" {
		refs = []config.WeightedRef{{Pool: c.Pool, Weight: 1}}
	}
	if c.OnlyPicks() {
		refs = []config.WeightedRef{{Pool: config.DefaultPool().Name, Weight: 1}}
	}
	for _, ref := range refs {
		pool := pools[ref.Pool]
		if pool == nil {
			return nil, fmt.Errorf("no pool %q", ref.Pool)
		}
		r.Splits = append(r.Splits, Split{Pool: pool, weight: ref.Weight})
	}
	if c.Pool != "" {
		m.onePool[c.Pool] = r.Splits
	}
	r.preferred, err = preferencesOf(c, m.lists)
	return r, err
}
