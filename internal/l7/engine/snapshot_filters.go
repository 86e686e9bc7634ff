package engine

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/clientip"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// filterBuilder builds the filters for one configuration, reusing those from the running configuration where it can.
type filterBuilder struct {
	*SnapshotBuilder
	files    *certs.Files
	lists    *route.Files
	parsed   config.ParsedFiles
	old, new map[filterKey]Filter
	// built lists the newly built filters that have a Run function, including those that have no filterKey.
	built        []*l7.Filter
	unstarted    []*l7.Filter // newly built filters that have a Start function
	oldRoutes    []*Route
	oldListeners map[string]*Listener
	onePool      map[string][]Split // lets all routes to the same single pool share one slice

	config *config.Config
}

func (sb *SnapshotBuilder) newFilterBuilder(c *config.Config, files *certs.Files, lists *route.Files) *filterBuilder {
	b := &filterBuilder{SnapshotBuilder: sb, files: files, config: c, new: map[filterKey]Filter{}}
	b.onePool, b.lists = map[string][]Split{}, lists
	if v := sb.Engine.View.Load(); v != nil {
		b.old, b.oldRoutes, b.new = v.filters, v.Routes[:len(v.Config.Routes)], make(map[filterKey]Filter, len(v.filters))
		b.oldListeners, b.parsed = v.Listeners, v.parsed
	}
	b.parsed = b.parsed.Unchanged(files.Files)
	return b
}

// noFilters is the chain that all routes without filters share.
var noFilters Chain

// route returns a route with its conditions and filters, but without pools.
func (b *filterBuilder) route(c *config.Route, index int) (*Route, error) {
	if index < len(b.oldRoutes) && b.isUnchanged(b.oldRoutes[index], c) {
		r := *b.oldRoutes[index]
		r.Splits = nil
		for _, key := range r.filterKeys {
			b.new[key] = b.old[key]
		}
		return &r, nil
	}
	r := &Route{Route: stock.Route{Route: l7.Route{Name: c.Label()}, Config: c}, index: index, retry: newRetryOn(c.Retry)}
	if len(c.Filters) == 0 {
		var err error
		r.rule, err = route.NewRule(c, index, nil, b.lists)
		r.Chain = &noFilters
		return r, err
	}
	match, err := json.Marshal(c.Match)
	if err != nil {
		return nil, err
	}
	if err = b.chain(r, string(match)); err != nil {
		return nil, err
	}
	roles := make([]config.Role, len(c.Filters))
	for i := range roles {
		roles[i] = r.Chain.Filters[i].Role()
	}
	r.rule, err = route.NewRule(c, index, roles, b.lists)
	return r, err
}

// chain builds a route's filter chain. The match argument identifies the route or listener across reloads, so that its
// filters can be reused; see filterKey.
func (b *filterBuilder) chain(r *Route, match string) (err error) {
	filters := make([]Filter, len(r.Config.Filters))
	for i := range filters {
		spec := &r.Config.Filters[i]
		filters[i], err = b.filter(r, match, spec)
		if err == nil {
			filters[i].Condition, err = route.NewCondition(spec, filters[i].Role(), b.lists)
		}
		if err != nil {
			return fmt.Errorf("filters[%d]: %w", i, err)
		}
		takesAll := func(f Filter) bool { return f.Handler != nil && f.Condition == nil }
		if filters[i].Handler != nil && slices.ContainsFunc(filters[:i], takesAll) {
			return fmt.Errorf("filters[%d]: a second handler would never run; call it from the first one", i)
		}
		filters[i].marks = spec.Marks(filters[i].Sets, &b.config.Trusted)
	}
	markLate(filters)
	b.Engine.addBlockingCounters(r.Config.Filters, filters, match)
	if err = b.addStages(r.Config, filters); err != nil {
		return err
	}
	r.Chain = new(NewChain(filters))
	return nil
}

// addStages sets the stage of each filter that needs one.
func (b *filterBuilder) addStages(c *config.Route, filters []Filter) error {
	for at := range slices.Backward(filters) {
		for _, build := range b.Stages {
			s, err := build(b.config, c, filters, at, b.files)
			if err != nil {
				return err
			}
			if s != nil {
				filters[at].Stage = s
			}
		}
	}
	return nil
}

// isUnchanged reports whether the running route r can be reused for c. That requires that r.Config is the very same
// pointer as c, and that no filter's files have changed. Both usually hold after an update that affects only discovered
// backends or certificates.
func (b *filterBuilder) isUnchanged(r *Route, c *config.Route) bool {
	if r.Config != c || c.MatchesByFile() || len(r.filterKeys) != len(c.Filters) {
		return false
	}
	for i, key := range r.filterKeys {
		if files, _ := c.Filters[i].Files(); len(files) > 0 && b.files.Digest(files...) != key.files {
			return false
		}
	}
	return true
}

// filter reuses the running configuration's filter with the same key, or builds a new one if there is none.
func (b *filterBuilder) filter(r *Route, match string, spec *config.FilterSpec) (Filter, error) {
	files, known := spec.Files()
	// Without a list of the filter's files, there is no way to tell whether one has changed. So always build a new
	// filter.
	if !known {
		return b.build(spec, filterKey{match: match, text: spec.Settings()})
	}
	key := filterKey{match: match, text: spec.Settings(), files: b.files.Digest(files...)}
	for _, taken := b.new[key]; taken; _, taken = b.new[key] {
		key.nth++
	}
	f, same := b.old[key]
	if !same {
		var err error
		if f, err = b.build(spec, key); err != nil {
			return f, err
		}
	}
	b.new[key], r.filterKeys = f, append(r.filterKeys, key)
	return f, nil
}

func (b *filterBuilder) build(spec *config.FilterSpec, key filterKey) (Filter, error) {
	build := b.Filters[spec.Name]
	if build == nil {
		return Filter{}, fmt.Errorf("no filter %q", spec.Name)
	}
	made, err := build(spec.Node.WithFiles(b.files.Files, b.parsed))
	if err != nil {
		return Filter{}, fmt.Errorf("%s: %w", spec.Name, err)
	}
	f := Filter{Filter: stock.Unpack(made), settings: key.text}
	if f.Name == "" {
		f.Name = spec.Name
	}
	if f.Share != nil {
		var secret func() *[32]byte
		if f.Rate != nil {
			secret = b.ClusterSecret
		}
		name := fmt.Sprint(key.match, "\x00", key.text, "\x00", key.nth)
		if f.ShareName != "" {
			name = "\x00" + spec.Name + "\x00" + f.ShareName
		}
		f.Share((*stock.Counts)(b.Engine.Limits.Counts(name, secret)))
	}
	if f.Start != nil {
		b.unstarted = append(b.unstarted, new(f.Filter.Filter))
	}
	if f.Run != nil {
		f.Background = new(f.Filter.Filter)
		b.built = append(b.built, f.Background)
	}
	f.times = b.Engine.phaseTimes(f.Name)
	return f, nil
}

// background returns the filters that have a Run function. Call it after all filters have been built.
func (b *filterBuilder) background() []*l7.Filter {
	all := b.built
	for _, f := range b.new {
		if f.Background != nil {
			all = append(all, f.Background)
		}
	}
	return all
}

// HasFilter reports whether a filter of any listener or route has this role.
func HasFilter(s *Snapshot, role config.Role) bool {
	for _, l := range s.Listeners {
		if l.Common != nil && l.Common.role.Has(role) {
			return true
		}
	}
	return slices.ContainsFunc(s.Routes, func(r *Route) bool { return r.rule.Role.Has(role) })
}

// newCleaner returns a Cleaner for client requests. If any filter on any listener or route sets a header field, the
// Cleaner removes the client's own value of that field.
func newCleaner(s *Snapshot) clientip.Cleaner {
	c := clientip.Cleaner{Proxies: s.trusted, KeepsUnderscores: s.Config.ProxyHeaders.Underscores}
	reserve := func(filters []Filter) {
		for i := range filters {
			c.Reserve(filters[i].Identity, filters[i].ProxyFields)
			c.Reserve(filters[i].marks, nil)
		}
	}
	for _, l := range withCommon(s) {
		filters := l.Common.Unrouted.Chain.Filters
		reserve(filters)
		for i := range filters {
			c.Discard(l.Config.Name, nil, filters[i].Copies)
			if filters[i].Condition == nil {
				c.Discard(l.Config.Name, filters[i].Discards, nil)
			}
		}
	}
	for _, r := range s.Routes {
		reserve(r.Chain.Filters)
	}
	return c
}

// newRedactor masks the parameters in log.redact, and the credentials that any filter reads from a parameter or a cookie.
func newRedactor(s *Snapshot) telemetry.Redactor {
	parameters, cookies := slices.Clone(s.Config.Log.Redact), []string(nil)
	add := func(names []string, name string) []string {
		if name == "" || slices.Contains(names, name) {
			return names
		}
		return append(names, name)
	}
	collect := func(r *Route) {
		for i := range r.Chain.Filters {
			f := &r.Chain.Filters[i]
			parameters, cookies = add(parameters, f.SecretParameter), add(cookies, f.SecretCookie)
		}
	}
	for _, l := range withCommon(s) {
		collect(l.Common.Unrouted)
	}
	for _, r := range s.Routes {
		collect(r)
	}
	return telemetry.NewRedactor(parameters, cookies...)
}
