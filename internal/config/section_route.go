package config

import (
	"cmp"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/config/placeholder"
)

// Route selects requests and the response to them. It has exactly one of Pool, Split,
// Redirect, Respond and Files, unless a filter picks its backends.
type Route struct {
	// Name in logs, metrics and problems; routes may share one. Default: the line in logs, and the conditions elsewhere.
	Name string `yaml:"name"`
	// Conditions on the request; all of them must hold. Default: every request matches.
	Match Match `yaml:"match"`
	// Filters, applied to requests in this order and to responses in reverse order.
	Filters []FilterSpec `yaml:"filters"`
	// Time limits of requests. An omitted key has the value of the listener's `timeout`.
	Timeout RouteTimeout `yaml:"timeout"`
	// Repetition of failed requests.
	Retry *Retry `yaml:"retry"`
	// Pool that receives the requests. A route has one of pool, split, redirect, respond and files.
	Pool string `yaml:"pool"`
	// Pools that share the requests, each with its weight, such as `{ app: 90, canary: 10 }`.
	Split []WeightedRef `yaml:"split" by:"Pool" range:"1..64"`
	// Move the requests of a split to its canary in steps, or back if the canary is worse.
	Promote *Promote `yaml:"promote"`
	// Redirect to another URL.
	Redirect *Redirect `yaml:"redirect"`
	// Fixed response without a backend.
	Respond *Respond `yaml:"respond"`
	// Folder whose files the route serves. The path alone is enough: `files: /srv/www`.
	Files *Folder `yaml:"files" json:",omitzero"`

	Line int    `yaml:"-"` // where the route begins in the document; its default name in logs
	File string `yaml:"-"` // the included file that Line refers to; "": the main one

	text textDigest // zero: other configurations do not share the route
}

// OnlyPicks reports whether the route leaves its backends to a filter, its own or that of Files. It uses DefaultPool.
func (r *Route) OnlyPicks() bool {
	return r.Pool == "" && r.Split == nil && r.Redirect == nil && r.Respond == nil
}

// DefaultPool has the default settings and no backends. No configuration can use its name.
var DefaultPool = sync.OnceValue(func() *Pool {
	p := &Pool{Name: "(program)"}
	shapeOf(reflect.TypeFor[Pool]()).setDefaults(reflect.ValueOf(p).Elem())
	p.Connections.DefaultPerBackend = true
	return p
})

// PickingPools returns the names of the pools in which a filter picks the backends, so that they need not list any.
func (c *Config) PickingPools() map[string]bool {
	all := map[string]bool{}
	pickers := slices.DeleteFunc(slices.Clone(c.Listeners), func(l *Listener) bool { return !slices.ContainsFunc(l.Filters, mayPick) })
	for _, r := range c.Routes {
		if slices.ContainsFunc(r.Filters, mayPick) || slices.ContainsFunc(pickers, r.Match.takes) {
			all[r.Pool] = true
		}
	}
	return all
}

// Destinations yields the pools that each route, listener and service needs. Its traffic fails if none of the pools in
// such a group has a backend, and none of their fallbacks.
func (c *Config) Destinations(yield func(pools []string) bool) {
	single := map[string]bool{}
	for _, r := range c.Routes {
		single[r.Pool] = true
		var split []string
		for _, s := range r.Split {
			if s.Weight > 0 {
				split = append(split, s.Pool)
			}
		}
		if split != nil && !yield(split) {
			return
		}
	}
	for f := range c.allFilters {
		for _, name := range f.pools {
			single[name] = single[name] || f.role.Has(Authorizes) // requests do not need a mirror
		}
	}
	for _, l := range c.Listeners {
		single[l.Pool] = true
		for _, pools := range []map[string]string{l.ServerNames, l.Passthrough} {
			for _, name := range pools {
				single[name] = true
			}
		}
	}
	for _, s := range c.Services {
		single[s.Pool] = true
	}
	picking := c.PickingPools()
	for _, p := range c.Pools {
		if single[p.Name] && !picking[p.Name] && !yield([]string{p.Name}) {
			return
		}
	}
}

func picks(f FilterSpec) bool { return f.role.Has(Picks) }

// mayPick also includes a filter whose roles are unknown, such as one of another build.
func mayPick(f FilterSpec) bool { return picks(f) || !f.checked }

// Match is a conjunction; an empty field matches all requests.
type Match struct {
	// Names of listeners, one of which must receive the request.
	Listener []string `yaml:"listener"`
	Conditions
	// Conditions of requests that do not match. Only a request that meets all keys of an entry is excluded; of a
	// list, one entry suffices.
	Not []Conditions `yaml:"not" range:"1..100"`
}

// Conditions are those that a request can meet on any listener.
type Conditions struct {
	// Networks, one of which must contain the address of the client. Behind a proxy in `trusted`, it
	// is the address that the proxy reports. `{ file: office.lst }` stands for the networks in a file.
	Client []Network `yaml:"client" range:"0..1000"`
	// Host names, one of which the request must have. `*.shop.example` matches all subdomains, but not shop.example.
	// `shop.*` matches all names that begin so, and `~REGEX` is a regular expression (RE2) for the name in lower case.
	Host []string `yaml:"host"`
	// Server names as in `host`, one of which the client must have sent in the TLS handshake. Connections without one
	// match none.
	SNI []string `yaml:"sni"`
	// Path prefix, which ends at a slash: `/api` matches /api/x, not /apix. `=/x` matches the exact
	// path, and `~REGEX` a regular expression (RE2). Of a list, one must match.
	Path []string `yaml:"path"`
	// Request methods, one of which the request must have.
	Method []string `yaml:"method"`
	// Request headers, all of which must match. Each has its exact value, `~REGEX`, a list of these
	// of which one must match, `true` (present) or `false` (absent).
	Header map[string]Values `yaml:"header"`
	// Query parameters, with values as in `header`. They are compared without escapes.
	Query map[string]Values `yaml:"query"`
	// Cookies, with values as in `header`.
	Cookie map[string]Values `yaml:"cookie"`
}

// Values has texts and, after a "~", patterns, one of which must match. If it is empty, the name must be absent.
type Values []string

// Network is a network, or a file of them.
type Network struct {
	// Network, such as `10.0.0.0/8`.
	Prefix netip.Prefix `yaml:"network" short:"true"`
	// File with a network or an address on each line; `#` begins a comment. lbd follows its changes.
	File string `yaml:"file"`

	named *fileName // File with its place
}

// FilterSpec is one filter with its own, still unread configuration.
type FilterSpec struct {
	Name string
	Node Node // the value under the name
	FilterConditions

	written  string         // the conditions as in the document
	place    Node           // of the name
	checked  bool           // by Options.Filters
	files    []fileName     // that the settings name; known after the check
	pools    []string       // that the settings name; known after the check
	role     Role           // known after the check
	reserved ReservedFields // known after the check
	shared   sharedState    // known after the check
	texts                   // known after the check
}

// FilterConditions select the requests to which a filter applies.
type FilterConditions struct {
	// Apply the filter beside this key only to requests that match. It has the keys of a route's `match`; of a list, one
	// entry must match.
	When []Match `yaml:"when" range:"1..100"`
	// Skip the filter beside this key for requests that match. It has the form of `when`, and takes precedence.
	Unless []Match `yaml:"unless" range:"1..100"`
}

// IsConditional reports whether some requests may skip the filter.
func (c *FilterConditions) IsConditional() bool { return len(c.When)+len(c.Unless) > 0 }

// RouteTimeout bounds the phases of a request.
type RouteTimeout struct {
	// Time from the end of the request to the response headers, for the last attempt. If the key is
	// omitted, a POST that is not retried and a request for an event stream can take 10m.
	Request time.Duration `yaml:"request" default:"60s" range:"1ms..24h"`
	// Time to the response headers while a retry is still possible. `retry.on` must contain
	// `timeout`. Default: same as `request`.
	Attempt time.Duration `yaml:"attempt" range:"1ms..24h"`
	// Time without data inside a request or response body. If the key is omitted, a response of
	// unknown length, such as an event stream, can be silent for 10m.
	Idle time.Duration `yaml:"idle" default:"30s" range:"1ms..24h"`
	// Time without data in a WebSocket or other upgraded connection, and in a gRPC stream.
	Tunnel time.Duration `yaml:"tunnel" default:"1h" range:"1s..720h"`
	// Time from the request headers to the end of the response, with all attempts. Upgraded
	// connections have no such limit.
	Total time.Duration `yaml:"total" default:"24h" range:"1ms..720h"`

	DefaultRequest, DefaultIdle, DefaultTunnel, DefaultTotal bool `yaml:"-"` // the document omits the key
}

// IsDefault reports whether the document omits all keys.
func (t *RouteTimeout) IsDefault() bool {
	return t.DefaultRequest && t.DefaultIdle && t.DefaultTunnel && t.DefaultTotal && t.Attempt == 0
}

// Inherit gives the omitted keys of a route the values of its listener.
func (t *RouteTimeout) Inherit(l *RouteTimeout) {
	if t.DefaultRequest {
		t.Request, t.DefaultRequest = l.Request, l.DefaultRequest
	}
	if t.DefaultIdle {
		t.Idle, t.DefaultIdle = l.Idle, l.DefaultIdle
	}
	if t.DefaultTunnel {
		t.Tunnel = l.Tunnel
	}
	if t.DefaultTotal {
		t.Total = l.Total
	}
	if t.Attempt = cmp.Or(t.Attempt, l.Attempt); t.Attempt >= t.Request {
		t.Attempt = 0
	}
}

// Retry selects the requests that are sent again.
type Retry struct {
	// Maximum number of attempts, with the first. Attempts that no backend processed don't count.
	Attempts int `yaml:"attempts" default:"2" range:"1..10"`
	// Failures after which a request is sent again. `connect`: no connection to the backend.
	// `reset`: the connection closed before the response. `refused`: the backend did not process
	// the request. `timeout`: the attempt exceeded `timeout.attempt`.
	On []string `yaml:"on" default:"connect,reset,refused,timeout" one:"connect|reset|refused|timeout"`
	// Status codes after which a request goes to another backend, such as `503` or `"502-504"`. Its method must be
	// in `methods`. The client gets the response of the last attempt. Default: none.
	Status Statuses `yaml:"status"`
	// Methods of requests that two backends can receive. List only idempotent ones. Requests of
	// other methods are repeated only if no backend can have processed them.
	Methods []string `yaml:"methods" default:"GET,HEAD,OPTIONS,PUT,DELETE"`
	// Maximum share of retries among the requests to the pool in 10 s. Ten are always possible.
	Budget Share `yaml:"budget" default:"20%"`
}

// WeightedRef is a pool with its weight in a split.
type WeightedRef struct {
	Pool string `yaml:"-"`
	// Share of the requests, relative to the sum of all weights.
	Weight int `yaml:"weight" short:"true" range:"0..1000"`
}

// Redirect sends a Location header. The parts that are empty stay as in the request.
type Redirect struct {
	// Status code.
	Status int `yaml:"status" default:"308" one:"301|302|303|307|308"`
	// Scheme of the new URL. Default: unchanged.
	Scheme string `yaml:"scheme" one:"http|https"`
	// Host of the new URL, with a port if it needs one. It can have the placeholders `{host}`, `{port}`,
	// `{authority}` and `{node}`. Default: unchanged.
	Host string `yaml:"host"`
	// Path of the new URL, optionally with a query and a fragment. It can have placeholders, such as `{1}` for the first
	// group of the route's pattern. Default: unchanged.
	Path string `yaml:"path"`
	// Whether the new URL has the query of the request. Default: `drop` with `path`, and `keep` without.
	Query string `yaml:"query" one:"keep|drop"`
	// The new URL has the path of the request with one slash for each run of them. Alone, it makes the route match only
	// paths with `//`.
	MergeSlashes bool `yaml:"merge_slashes"`

	HostTemplate, PathTemplate *placeholder.Template `yaml:"-" json:"-"` // nil: the key is absent
}

// NoResponse is the status of a route that ends requests without a response.
const NoResponse = 444

// Respond is a fixed response.
type Respond struct {
	// Status code. With 444, as in nginx, the client gets no response: lbd closes its connection, or resets the
	// stream of HTTP/2 and HTTP/3.
	Status int `yaml:"status" default:"200" range:"200..599"`
	// Response body, sent as it stands. A response has at most one of body, text and file.
	Body string `yaml:"body" range:"0..64KiB"`
	// Response body with placeholders, such as `{client}`. A client chooses their values, so the type is always text/plain.
	Text string `yaml:"text" range:"0..64KiB"`
	// File with the response body, of at most 1 MiB. The end of its name selects the type, unless `headers` has one.
	// The response has an ETag. A changed file applies at once.
	File string `yaml:"file"`
	// Response headers.
	Headers map[string]string `yaml:"headers"`

	Template *placeholder.Template `yaml:"-" json:"-"` // of Text; nil: the key is absent
	named    *fileName             // File with its place
}

// HasBody reports whether a key sets the body.
func (r *Respond) HasBody() bool { return r.Body != "" || r.Text != "" || r.File != "" }
