// Package config describes a load balancer with Go values, for daemon.Program.Config:
//
//	&config.Config{
//		Listeners: map[string]config.Listener{"web": {Bind: []string{":8080"}}},
//		Routes:    []config.Route{{Filters: []config.Filter{config.Compress{}}, Pool: "app"}},
//		Pools: map[string]config.Pool{"app": {
//			Backends: []config.Backend{{Address: "10.0.0.1:80"}, {Address: "10.0.0.2:80"}},
//			Check:    &config.Check{HTTP: "/healthz"},
//		}},
//	}
//
// Each field corresponds to a key in lbd's configuration file, with the same default and the same checks. Comments and
// messages use the file's spelling: `tls.server_name` is TLS.ServerName. An error names the field, such as
// Config.Pools["app"].Check.Interval, and ends the program before it serves.
//
// A field with its zero value gets the default. Where zero is a valid value other than the default, the field is a
// pointer: write HTTP2: new(false). To replace a default list with an empty one, use a non-nil empty slice. Relative
// file names are resolved against the working directory. ${NAME} is not
// expanded.
//
// Lists of permitted clients are pointers too: write Client: &networks. If the list that your program has loaded is
// nil or empty, that is an error, and does not admit everybody. Take care with other computed conditions: a nil
// Match.Host means no condition, and so matches every request.
//
// Before 1.0, the changelog lists each incompatible change to this package.
// Releases may add fields, so name them in struct literals.
package config

import "context"

// Filter is an element of Route.Filters or Listener.Filters: an l7.Filter with your own functions, the settings of a
// stock filter such as [Compress] or [RateLimit], or a [Conditional]. Other types are errors.
//
// If several routes share one l7.Filter value, each worker runs that filter's Start and Run only once, for the
// first route.
type Filter interface {
	// FilterName returns the name of the filter in logs and metrics.
	FilterName() string
}

// Conditional applies a filter to some requests only.
type Conditional struct {
	// Filter must not be another Conditional.
	Filter Filter
	// When selects the requests that match any of the listed conditions. Default: all requests.
	When []Match `key:"when"`
	// Unless excludes the requests that match any of the listed conditions, even if When selects those requests.
	Unless []Match `key:"unless"`
}

// FilterName implements Filter.
func (c Conditional) FilterName() string { return c.Filter.FilterName() }

// Values is a condition on a header, a query parameter or a cookie. The condition is met if any element matches. An
// element is an exact value, or "~" followed by a regular expression (RE2). So Values{"~"} matches any value. An empty
// Values or an empty element is an error.
type Values []string

// Absent, as the only element of Values, requires the header, parameter or cookie to be absent.
const Absent = "\x00absent"

// ValuesIn returns an element of Values that matches the values in a file, which has one on each line.
func ValuesIn(file string) string { return "\x00file " + file }

// ContainsAnyIn returns an element of Values that matches if a line of the file occurs anywhere in the value, in upper or
// lower case.
func ContainsAnyIn(file string) string { return "\x00contains " + file }

// CheckFunc is a health check. It gets a backend's address, such as "10.0.0.1:80", and returns nil if the backend is
// healthy. lbctl shows the text of a returned error, even to users with read-only access.
//
// The function runs in the supervisor process, for several backends at once, and does not see the workers' variables.
// After Check.Timeout, ctx ends and the check fails. Later checks of the same backend also fail until the overdue call
// has returned. A panic fails the check.
type CheckFunc = func(ctx context.Context, address string) error
