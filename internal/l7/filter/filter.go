// Package filter implements the stock filters, which do what most sites need in front of their application:
// authentication, rate limits, compression, and edits of headers and paths. A route names them in its configuration:
//
//	filters: [request_id: {}, compress: {}]
//
// [All] maps the names to their builders. For a short example of a filter, read request_id.go.
package filter

import (
	"maps"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// All maps the names of the stock filters to their builders. Pass it, or the result of With, as proxy.Options.Filters.
var All = declareAll(map[string]stock.Builder{
	"access":       access,
	"bandwidth":    bandwidth,
	"basic_auth":   basicAuth,
	"body":         body,
	"cache":        cache,
	"challenge":    challengeVisitors,
	"compress":     compress,
	"cors":         cors,
	"error_page":   errorPage,
	"forward_auth": forwardAuth,
	"grpc_web":     grpcWeb,
	"headers":      headers,
	"jwt":          verifyJWT,
	"mirror":       mirror,
	"rate_limit":   rateLimit,
	"request_id":   requestID,
	"rewrite":      rewrite,
})

// declareAll sets two flags on every stock filter:
//   - Borrows saves copying message heads. This is safe because no stock filter keeps a request's strings.
//   - Cacheable allows the filter to come after the cache. Filters that restrict access must still come before it, but
//     their Authorizes flag already enforces that.
func declareAll(all map[string]stock.Builder) map[string]stock.Builder {
	for name, build := range all {
		all[name] = func(n config.Node) (l7.Filter, error) {
			f, err := build(n)
			f.Cacheable = true
			return stock.Borrowing(f), err
		}
	}
	return all
}

// Check returns a function for each stock filter that validates the filter's settings. Use the result as
// config.Options.Filters.
func Check() map[string]func(config.Node) error { return stock.Check(All) }

// With returns the stock filters plus the caller's own. A filter from the caller replaces a stock filter with the same
// name.
func With(own map[string]l7.Builder) map[string]stock.Builder {
	filters := maps.Clone(All)
	for name, build := range own {
		filters[name] = stock.Adapt(build)
	}
	return filters
}
