package l7

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/config"
)

// filterBuilder builds the filters of one configuration, or takes them from the running
// one.
type filterBuilder struct {
	*snapshotBuilder
	files     *secretReader
	old, new  map[filterKey]builtFilter
	oldRoutes []*builtRoute

	config *config.Config
}

func (p *snapshotBuilder) newFilterBuilder(c *config.Config, files *secretReader) *filterBuilder {
	b := &filterBuilder{snapshotBuilder: p, files: files, config: c, new: map[filterKey]builtFilter{}}
	if v := p.engine.view.Load(); v != nil {
		b.old, b.oldRoutes, b.new = v.filters, v.routes, make(map[filterKey]builtFilter, len(v.filters))
	}
	return b
}

// route returns a route with its conditions and filters, but without pools.
func (b *filterBuilder) route(c *config.Route, index int) (*builtRoute, error) {
	if index < len(b.oldRoutes) && b.isUnchanged(b.oldRoutes[index], c) {
		r := *b.oldRoutes[index]
		r.splits, r.identity = nil, nil
		for _, key := range r.filterKeys {
			b.new[key] = b.old[key]
		}
		return &r, nil
	}
	r := &builtRoute{Route: Route{Config: c, Name: "route:" + config.LineIn(c.File, c.Line)}, retry: newRetryOn(&c.Retry)}
	match, err := json.Marshal(c.Match)
	if err != nil {
		return nil, err
	}
	filters, roles := make([]builtFilter, len(c.Filters)), make([]config.Role, len(c.Filters))
	for i := range filters {
		if filters[i], err = b.filter(r, string(match), &c.Filters[i]); err != nil {
			return nil, fmt.Errorf("filters[%d]: %w", i, err)
		}
		roles[i] = filters[i].Role()
	}
	if r.rule, err = newRouteRule(c, index, roles); err != nil {
		return nil, err
	}
	if err = b.addStages(c, filters); err != nil {
		return nil, err
	}
	r.chain = newChain(filters)
	return r, nil
}

// addStages sets the stage of each filter that needs one.
func (b *filterBuilder) addStages(c *config.Route, filters []builtFilter) error {
	for at := range slices.Backward(filters) {
		for _, build := range b.stages {
			s, err := build(b.config, c, filters, at, b.files)
			if err != nil {
				return err
			}
			if s != nil {
				filters[at].stage = s
			}
		}
	}
	return nil
}

// isUnchanged reports whether r was built from c itself and from the same files. This is usual after
// a change of discovered backends or of certificates.
func (b *filterBuilder) isUnchanged(r *builtRoute, c *config.Route) bool {
	if r.Config != c || len(r.filterKeys) != len(c.Filters) {
		return false
	}
	for i, key := range r.filterKeys {
		if files, _ := c.Filters[i].Files(); len(files) > 0 && b.files.digest(files...) != key.files {
			return false
		}
	}
	return true
}

// filter returns the filter of the running configuration if it has the same key, and builds
// one otherwise.
func (b *filterBuilder) filter(r *builtRoute, match string, spec *config.FilterSpec) (builtFilter, error) {
	files, known := spec.Files()
	if !known { // the digest could miss a changed file
		return b.build(spec, filterKey{match: match, text: spec.String()})
	}
	key := filterKey{match: match, text: spec.String(), files: b.files.digest(files...)}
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

func (b *filterBuilder) build(spec *config.FilterSpec, key filterKey) (builtFilter, error) {
	build := b.filters[spec.Name]
	if build == nil {
		return builtFilter{}, fmt.Errorf("no filter %q", spec.Name)
	}
	made, err := build(spec.Node.WithFiles(b.files.files))
	if err != nil {
		return builtFilter{}, fmt.Errorf("%s: %w", spec.Name, err)
	}
	f := builtFilter{Filter: made}
	if f.Name == "" {
		f.Name = spec.Name
	}
	if f.Share != nil {
		var secret func() *[32]byte
		if f.Rate != nil {
			secret = b.clusterSecret
		}
		f.Share((*Counts)(b.engine.limits.Counts(fmt.Sprint(key.match, "\x00", key.text, "\x00", key.nth), secret)))
	}
	f.times = b.engine.phaseTimes(f.Name)
	return f, nil
}
