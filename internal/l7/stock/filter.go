// Package stock is the part of the filter API that only the proxy and the stock filters use, such as placeholders,
// subrequests and counts that workers share. Unlike package l7, it may change in any release.
package stock

import (
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/private"
	"github.com/cirque-lb/lb/l7"
)

// Extras holds the additional phases and declarations that only a stock filter can have.
type Extras struct {
	// ProxyFields names request fields in which this filter describes the client's connection. As with X-Real-IP and
	// the fields in Identity, the proxy removes these fields from incoming requests, unless a trusted proxy sent them.
	ProxyFields []string

	// Discards lists patterns, such as x-debug-*, for the request fields that this filter removes or sets for the
	// backend. If the filter is on a listener and has no condition, the proxy removes the client's values before
	// routing, so that no condition or limit depends on them.
	//
	// The proxy still keeps three kinds of fields: fields that one of the listener's filters names in Copies, fields
	// that are accepted from a trusted proxy, and fields that clients send on their own behalf (see Identity).
	Discards []string

	// Sets names request fields that this filter sets or adds for the backend. The filter may apply only to certain
	// clients, selected by address, header, cookie or parameter. In that case the proxy removes these fields from all
	// incoming requests, like the fields in Identity.
	Sets []string

	// Copies names the request fields whose values this filter puts into other fields.
	Copies []string

	// ChecksAuthorization declares that the filter passes a request only after verifying or replacing the Authorization
	// field. The proxy then leaves that field in the request for the filter, even if Identity names it.
	ChecksAuthorization bool

	// PerRequest declares that the filter gives each response a different value, so the filter must precede a cache.
	PerRequest bool

	// Cache makes the filter the HTTP cache of its route. The only phase that such a filter may have is Upstream. That
	// phase must not block, and runs before the cache key is built.
	Cache *CacheSettings

	// Share receives the counts that this filter has in common with the other workers of the node. Share runs once,
	// before the first request.
	Share func(*Counts)
	// ShareName, if set, makes all filters from this Builder with the same ShareName share their counts, on any
	// listener or route.
	ShareName string

	// Rate replaces Request in a filter that limits requests across all nodes of the cluster. Requests above a limit
	// get a 429. While a request waits for another node to count it, the loop serves other requests.
	Rate func(*l7.Session) Rate

	// Subrequest replaces Request in a filter that must ask a pool before deciding about a request. Subrequest returns
	// nil if there is no need to ask. The loop serves other requests until Answer gets the pool's response, which can
	// have any status. If the pool does not respond, the client gets an error. If Answer returns a response, that
	// response is sent just as if Request had returned it.
	Subrequest func(*l7.Session) (*Subrequest, error)
	Answer     func(*l7.Session, *l7.Response) (*l7.Response, error)

	// EditHeader applies the Upstream phase's changes to a copy of the request's fields, for Session.EditedHeader. No
	// backend has been selected at that point. EditHeader must not block.
	EditHeader func(*l7.Session, *l7.Header) error

	// Overwrites reports whether the filter sets, edits or removes a request field with this name. The proxy removes
	// such fields from the trailers, because some backends merge the trailers with the head. Overwrites runs on the
	// loop.
	Overwrites func(name string) bool
}

var filterExtras = private.FilterExtras.(func(*l7.Filter) *any)

// Extend adds the extras e to f, and returns the resulting filter.
func Extend(f l7.Filter, e Extras) l7.Filter {
	*filterExtras(&f) = &e
	return f
}

// Filter is a filter with its extras.
type Filter struct {
	l7.Filter
	Extras
}

// Unpack returns f together with any extras that Extend added to f.
func Unpack(f l7.Filter) Filter {
	if e, ok := (*filterExtras(&f)).(*Extras); ok {
		return Filter{f, *e}
	}
	return Filter{Filter: f}
}

// Role returns the filter's properties that matter to other filters and routes.
func (f *Filter) Role() (all config.Role) {
	add := func(role config.Role, has bool) {
		if has {
			all |= role
		}
	}
	connects := f.Connect != nil || f.Certificate != nil
	add(config.Authorizes, f.Authorizes)
	add(config.Identifies, f.Authenticates || len(f.Identity) > 0)
	add(config.MayGuard, (f.Request != nil || f.Pick != nil || f.Upstream != nil) && !f.Cacheable)
	add(config.Caches, f.Cache != nil)
	add(config.CountsInCluster, f.Rate != nil)
	add(config.RewritesPath, f.RewritesPath)
	add(config.AddsNoRights, f.AddsNoRights)
	add(config.Connects, connects)
	add(config.OnlyConnects, connects && !f.seesRequests())
	add(config.PerRequest, f.PerRequest)
	add(config.Picks, f.Pick != nil)
	add(config.Certifies, f.Certificate != nil)
	return all
}

// seesRequests reports whether the filter has any effect on a route.
func (f *Filter) seesRequests() bool {
	return f.Cache != nil || f.MaxBody > 0 || f.ReadBody > 0 || f.Rate != nil || f.Request != nil || f.Subrequest != nil ||
		f.RequestBody != nil || f.Pick != nil || f.Upstream != nil || f.Retry != nil || f.RetryStatus != nil ||
		f.Response != nil || f.ResponseBody != nil || f.Fail != nil || f.Log != nil
}

// Builder is like l7.Builder, but gets its settings as a config.Node with all of its methods.
type Builder func(config.Node) (l7.Filter, error)

// Adapt converts a program's l7.Builder to a Builder.
func Adapt(build l7.Builder) Builder {
	return func(n config.Node) (l7.Filter, error) { return build(settings{n}) }
}

// settings implements l7.Settings.
type settings struct{ config.Node }

func (s settings) Key(name string) l7.Settings { return settings{s.Node.Key(name)} }

// Check returns the value for config.Options.Filters: for each builder, a function that validates that filter's
// settings.
func Check(filters map[string]Builder) map[string]func(config.Node) error {
	checks := map[string]func(config.Node) error{}
	for name, build := range filters {
		checks[name] = func(n config.Node) error {
			built, err := build(n)
			f := Unpack(built)
			n.Declare(f.Role())
			identity := slices.DeleteFunc(slices.Clone(f.Identity), httpfield.BelongsToClient)
			n.Reserve(config.ReservedFields{
				Identity: identity, FromProxy: f.ProxyFields, Discards: f.Discards, Copies: f.Copies, Sets: f.Sets,
			})
			return err
		}
	}
	return checks
}
