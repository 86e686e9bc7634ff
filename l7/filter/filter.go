// Package filter has the work that most sites need in front of their application: authentication, rate limits,
// compression, and changes of headers and paths. A route names these stock filters in its configuration:
//
//	filters: [request_id: {}, compress: {}]
//
// [All] maps the names to their builders, and [With] adds a filter of your own. To write one, start at package l7;
// request_id.go is a short model.
package filter

import (
	"maps"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
)

// All has the stock filters by name. Pass it, or the result of With, as proxy.Options.Filters.
var All = map[string]l7.Builder{
	"access":       access,
	"basic_auth":   basicAuth,
	"body":         body,
	"cache":        cache,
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
}

// Check returns config.Options.Filters for the stock filters: functions that check their
// settings.
func Check() map[string]func(config.Node) error { return l7.Check(All) }

// With returns the stock filters and another one, for a daemon with filters of its own. It
// replaces a stock filter with the same name.
func With(name string, build l7.Builder) map[string]l7.Builder {
	filters := maps.Clone(All)
	filters[name] = build
	return filters
}
