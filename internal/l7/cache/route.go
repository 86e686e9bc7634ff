package cache

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// RouteCache is the compiled cache filter of one route in a configuration snapshot.
type RouteCache struct {
	service  *Cache
	settings *stock.CacheSettings
	policy   httpcache.Policy
	// partial is the policy for responses whose slices are fetched one by one, see slice.go.
	partial httpcache.Policy
	Store   *cachestore.Storage
	// limit is the largest body that is stored, in bytes. It depends on the settings and the size of the store.
	limit int64
	shape string // part of every key: a digest of the filters that shape what is stored
	rules string // digest of the settings that decide what is stored, see nodeRouteKey

	filterIndex int          // index of the cache filter in the route's chain
	edits       bool         // the cache filter or an earlier one has an Upstream phase
	picks       bool         // an earlier filter has a Pick phase
	identifies  []int        // indexes of earlier filters that identify the user
	selecting   []int        // indexes of earlier conditional filters; a request that skips one gets another key
	mixedFields []string     // see ownFields
	inner       engine.Chain // the filters after the cache
	compresses  bool         // one of those filters compresses

	ownerRoute *engine.Route // used for requests to a response's owner, see owner.go
	forNodes   bool          // this cache serves requests from other nodes

	streak atomic.Int32  // fetches in a row whose responses could not be stored
	last   atomic.Uint32 // the httpcache.Reason of the last fetch counted in streak
	losses fieldLosses
}

// minBodies is how many bodies of the maximum size must fit into the store. One body may thus take at most 1/minBodies
// of it.
const minBodies = 8

// newRouteCache builds a route's cache, splitting the route's filters into those before and those after the cache.
func newRouteCache(
	cfg *config.Config, c *config.Route, filters []engine.Filter, at int, store *cachestore.Storage, files *certs.Files,
) *RouteCache {
	s := filters[at].Cache
	r := &RouteCache{settings: s, filterIndex: at, Store: store, inner: engine.NewChain(filters[at+1:]), ownerRoute: newOwnerRoute(c)}
	r.limit = s.MaxObject
	if size := store.Stats().Size / minBodies; r.limit == 0 || size < r.limit {
		r.limit = size
	}
	r.policy = httpcache.Policy{TTL: s.TTL, Heuristic: s.Heuristic, StaleRevalidate: s.StaleRevalidate,
		StaleError: s.StaleError, MaxObject: r.limit,
		KeyFields: s.Headers, KeyCookies: s.Cookies, IgnoresFields: c.Files != nil && !c.HasPool()}
	own, mixed := ownFields(filters[:at])
	if cfg.Trusted.Header != "" {
		own = append(own, cfg.Trusted.Header)
	}
	r.policy.Harmless, r.mixedFields = httpfield.NewGlobs(slices.Concat(s.Harmless, own)), mixed
	r.partial = r.policy
	r.partial.MaxObject = s.MaxObject
	r.rules = rulesOf(s)
	r.compresses = slices.ContainsFunc(filters[at+1:], func(f engine.Filter) bool { return f.Compression != nil })
	r.edits = filters[at].Upstream != nil
	var shaping []config.FilterSpec // filters that edit what the backend gets, or what is stored
	for i := range c.Filters {
		if i < at {
			r.edits = r.edits || filters[i].Upstream != nil
			r.picks = r.picks || filters[i].Pick != nil
			if filters[i].Role().Has(config.Identifies) {
				r.identifies = append(r.identifies, i)
			}
			if selectsResponse(&filters[i]) {
				r.selecting = append(r.selecting, i)
			}
		}
		if i > at || i < at && (filters[i].Upstream != nil || selectsResponse(&filters[i])) {
			shaping = append(shaping, c.Filters[i])
		}
	}
	r.shape = shapeOf(s, shaping, files)
	// All routes that serve files share one pool, so the pool's name does not tell them apart. Add the folder's
	// settings to the key.
	if f := c.Files; f != nil {
		r.shape += fmt.Sprintf("%q %q %q %q %q %t %q", f.Folder, f.Index, f.Try, f.Fallback, f.Links, f.Precompressed, c.FolderPrefixes())
	}
	if a := c.AccelRedirect; a != nil {
		r.shape += fmt.Sprintf("%q %q", a.Prefix, a.Folder)
	}
	return r
}

// selectsResponse reports whether requests that skip the conditional filter f need a different cache key from those
// that run it. They do if f restricts access to the response, or may change the request.
func selectsResponse(f *engine.Filter) bool {
	return f.Condition != nil && (f.Role().Has(config.Authorizes|config.Identifies|config.MayGuard) ||
		!f.ReadOnly && (f.Request != nil || f.Subrequest != nil || f.Upstream != nil))
}

// BuildStage builds the RouteCache for the filter at index at. It returns nil if that filter is not a cache.
func (ca *Cache) BuildStage(
	cfg *config.Config, c *config.Route, filters []engine.Filter, at int, files *certs.Files,
) (engine.Stage, error) {
	if filters[at].Cache == nil {
		return nil, nil
	}
	for i := range at {
		if filters[i].Handler != nil {
			return nil, fmt.Errorf("filters[%d]: %s is a handler, so it must be after cache", i, filters[i].Name)
		}
		if filters[i].Blocking && filters[i].Upstream != nil {
			return nil, fmt.Errorf("filters[%d]: the function Upstream of %s may block, so the filter must be after cache",
				i, filters[i].Name)
		}
	}
	for i := at + 1; i < len(filters); i++ {
		if filters[i].Role().Has(config.Authorizes|config.Identifies|config.MayGuard|config.Caches) || filters[i].Condition != nil {
			return nil, fmt.Errorf("filters[%d]: %s must not be after cache", i, filters[i].Name)
		}
	}
	store, err := ca.Memory.open(OwnCacheSize(cfg))
	if err != nil {
		return nil, err
	}
	r := newRouteCache(cfg, c, filters, at, store, files)
	r.service = ca
	return r, nil
}
