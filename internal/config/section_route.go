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

// Route selects requests and determines the response to them. A route has exactly one of Pool, Split, Redirect, Respond
// and Files, unless a filter picks the route's backends.
type Route struct {
	// Name of the route in logs, metrics, problem reports and lbctl. Several routes may have the same name. Default: the
	// route's conditions, such as `host shop.example, path /api/`.
	Name string `yaml:"name"`
	// Conditions on the request; all of them must hold. Default: every request matches.
	Match Match `yaml:"match"`
	// Filters, applied to requests in this order and to responses in reverse order.
	Filters []FilterSpec `yaml:"filters"`
	// Timeouts for requests. An omitted key takes its value from the listener's `timeout`.
	Timeout RouteTimeout `yaml:"timeout"`
	// When to retry failed requests.
	Retry *Retry `yaml:"retry"`
	// Pool that receives the requests. A route has one of pool, split, redirect, respond and files.
	Pool string `yaml:"pool"`
	// Pools that share the requests, each with its weight, such as `{ app: 90, canary: 10 }`.
	Split []WeightedRef `yaml:"split" by:"Pool" range:"1..64"`
	// Conditions for pools of the `split`, such as `{ canary: { header: { x-tenant: acme } } }`. A request that matches goes
	// to that pool while the pool is usable, even if its weight is 0. Write the conditions as in a filter's `when`. They
	// can test the headers that the filters have verified.
	Prefer map[string][]Match `yaml:"prefer" range:"1..64" json:",omitempty"`
	// Shift the requests of a `split` to its canary pool in steps, and shift them back if the canary performs worse.
	// This key is experimental.
	Promote *Promote `yaml:"promote"`
	// Redirect to another URL.
	Redirect *Redirect `yaml:"redirect"`
	// Fixed response without a backend.
	Respond *Respond `yaml:"respond"`
	// Folder whose files the route serves. The path alone is enough: `files: /srv/www`. If the route also has a pool,
	// that gets the requests for missing files, and all methods but GET and HEAD.
	Files *Folder `yaml:"files" json:",omitzero"`
	// Let backends respond with a file by naming it in the header X-Accel-Redirect. Default: that header gives a 502.
	AccelRedirect *AccelRedirect `yaml:"accel_redirect" json:",omitzero"`
	// Which requests the access log lists. With `failures`, it lists only those that get a status of 400 or more, a gRPC
	// error, or no complete response. Metrics still count all requests.
	Log string `yaml:"log" default:"all" one:"all|failures"`

	Line int    `yaml:"-"` // where the route begins in the document
	File string `yaml:"-"` // the included file that Line refers to; "" for the main file

	text textDigest // digest of the route's text; zero if later configurations cannot reuse the route

	label     string // see Label
	ownLength int    // length of label without its number; see labelRoutes
}

// OnlyPicks reports whether the route names no pool, and relies on a filter to pick the backend. This includes routes
// that only serve files, because their cache needs a pool. All such routes use DefaultPool.
func (r *Route) OnlyPicks() bool {
	return r.Pool == "" && r.Split == nil && r.Redirect == nil && r.Respond == nil
}

// DefaultPool has the default settings and no backends. No configuration can use its name.
var DefaultPool = sync.OnceValue(func() *Pool {
	p := &Pool{Name: "(program)"}
	shapeOf(reflect.TypeFor[Pool]()).setDefaults(reflect.ValueOf(p).Elem())
	p.Connections.DefaultPerBackend, p.Connections.DefaultWait = true, true
	return p
})

// PickingPools returns the names of the pools in which a filter picks the backends. These pools need not list any
// backends.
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

// Destinations yields each destination to which routes, listeners and services send traffic. A destination is a single
// pool, or all pools of a split. It can serve traffic as long as one of its pools, or one of their fallbacks, has a
// backend.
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
			// A filter's pool counts only if the filter authorises requests. If an auth server is down, requests fail.
			// If another pool is down, such as a mirror, they still succeed.
			single[name] = single[name] || f.role.Has(Authorizes)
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

// AuthPools returns the pools that filters ask before they admit a request, in the order of the filters.
func AuthPools(filters []FilterSpec) (names []string) {
	for i := range filters {
		if filters[i].role.Has(Authorizes) {
			names = append(names, filters[i].pools...)
		}
	}
	return names
}

func picks(f FilterSpec) bool { return f.role.Has(Picks) }

// mayPick reports whether a filter might select the backend itself. It assumes so if the filter's roles are unknown, as
// they are for a filter from another build.
func mayPick(f FilterSpec) bool { return picks(f) || !f.checked }

// Match is a set of conditions that must all hold. An omitted field matches all requests.
type Match struct {
	// The request must arrive at one of these listeners.
	Listener []string `yaml:"listener" restricts:"true"`
	Conditions
	// Conditions that exclude requests from the match. A request is excluded if it meets all the conditions in at least
	// one entry of the list.
	Not []Conditions `yaml:"not" range:"1..100"`
}

// Conditions are the parts of a Match that do not depend on the listener.
type Conditions struct {
	// The client's address must be in one of these networks. Behind a proxy in `trusted`, this is the address that the
	// proxy reports. `{ file: office.lst }` stands for the networks in a file.
	Client []Network `yaml:"client" range:"1..1000" restricts:"true"`
	// The client must be in one of these countries, such as `DE`. This needs `geoip.country`.
	Country []string `yaml:"country" restricts:"true" json:",omitempty"`
	// The client must be in one of these autonomous systems, such as `64496`. This needs `geoip.as`.
	AS []uint32 `yaml:"as" restricts:"true" json:",omitempty"`
	// The request must be for one of these host names. `*.shop.example` matches all subdomains, but not shop.example
	// itself. `shop.*` matches all names that begin with "shop.". `~REGEX` is a regular expression (RE2) that is
	// matched against the name in lower case.
	Host []string `yaml:"host" restricts:"true"`
	// The client must have sent one of these server names in the TLS handshake. They are written as in `host`. A
	// connection without a server name never matches.
	SNI []string `yaml:"sni" restricts:"true"`
	// Path prefix, in whole segments: `/api` matches /api/x, but not /apix. `=/x` matches the exact path, and `~REGEX`
	// is a regular expression (RE2). If you list several paths, one match is enough.
	Path []string `yaml:"path" restricts:"true"`
	// The request must use one of these methods.
	Method []string `yaml:"method" restricts:"true"`
	// Request headers, all of which must match. For each header, write its exact value, `~REGEX`, a list of such
	// alternatives, `true` (present) or `false` (absent). `{ file: keys.lst }` stands for the values in a file, and
	// `{ contains: { file: bots.lst } }` finds a file's lines anywhere in the value, in upper or lower case.
	Header map[string]Values `yaml:"header" restricts:"true"`
	// Query parameters that the request must match, by name. Write their values in the same way as in `header`. lbd
	// decodes the request's percent escapes before it compares.
	Query map[string]Values `yaml:"query" restricts:"true"`
	// Cookies that the request must match, by name. Write their values in the same way as in `header`.
	Cookie map[string]Values `yaml:"cookie" restricts:"true"`
	// Names that the client's verified certificate must have. The keys are `subject`, `common_name`, and the alternative
	// names `dns`, `uri` and `email`. Write their values as in `header`. One alternative name that matches is enough.
	Certificate map[string]Values `yaml:"certificate" restricts:"true" json:",omitempty"`

	valueFiles []fileName // the files that Header, Query, Cookie and Certificate name
}

// Values lists exact values and, with a leading "~", patterns. An entry may also name a file; see AsValueFile. One entry
// must match. If the list is empty, the header, parameter or cookie must be absent.
type Values []string

// Network is one network, or a file that lists networks.
type Network struct {
	// Network, such as `10.0.0.0/8`.
	Prefix netip.Prefix `yaml:"network" short:"true"`
	// File with a network or an address on each line; `#` begins a comment. lbd reads it again when it changes.
	File string `yaml:"file" restricts:"true"`

	named *fileName // File and its position in the document
}

// FilterSpec is one filter with its settings, which are not decoded yet.
type FilterSpec struct {
	Name string
	Node Node // the value under the name
	FilterConditions

	written  string         // the conditions as written in the document
	place    Node           // the position of the name
	checked  bool           // set once the filter's settings have been validated, which fills in the fields below
	files    []fileName     // files that the settings name
	fileUse  fileUse        // which content of these files applies
	pools    []string       // pools that the settings name
	searches []string       // regular expressions that the filter runs
	goesBy   []string       // request headers that the settings name; see Node.GoesBy
	role     Role           // the roles that the filter declares
	reserved ReservedFields // request headers that the filter reserves
	shared   sharedState    // state that the filter shares with other filters
	texts                   // the filter's use of placeholders
}

// FilterConditions select the requests to which a filter applies.
type FilterConditions struct {
	// Apply the filter in this list item only to requests that match these conditions. They use the same keys as a
	// route's `match`. If you give a list of conditions, one matching entry is enough. They can also test a header
	// that an earlier filter has verified, such as a claim of `jwt`.
	When []Match `yaml:"when" range:"1..100"`
	// Skip the filter in this list item for requests that match these conditions. Write them as in `when`. A request
	// that matches both `when` and `unless` skips the filter.
	Unless []Match `yaml:"unless" range:"0..100"`
}

// IsConditional reports whether some requests may skip the filter.
func (c *FilterConditions) IsConditional() bool { return len(c.When)+len(c.Unless) > 0 }

// RouteTimeout bounds the phases of a request.
type RouteTimeout struct {
	// How long lbd waits for the backend's response headers when no retry can follow. The time starts at the end of the
	// request. If you omit the key, two kinds of requests may wait for up to 10m: POSTs that are not retried, and
	// requests for event streams. Calls to a `grpc` pool may then wait for `tunnel`.
	Request time.Duration `yaml:"request" default:"60s" range:"1ms..24h"`
	// How long lbd waits for the response headers before it retries the request. This applies only if the request can
	// still be retried and `retry.on` contains `timeout`. If you omit the key, lbd waits for `request`, and then retries
	// only reads.
	Attempt time.Duration `yaml:"attempt" range:"1ms..24h"`
	// Longest pause in a request or response body, by its sender or its reader. If you omit the key, a reader can pause
	// for 60s, and the sender of a response of unknown length, such as an event stream, for 10m.
	Idle time.Duration `yaml:"idle" default:"30s" range:"1ms..24h"`
	// Longest pause in a WebSocket or other upgraded connection, or in a gRPC stream. If you set `request`, that key
	// applies until the stream's response begins.
	Tunnel time.Duration `yaml:"tunnel" default:"1h" range:"1s..720h"`
	// Maximum time from the request headers to the end of the response, including all attempts. Upgraded connections
	// have no such limit.
	Total time.Duration `yaml:"total" default:"24h" range:"1ms..720h"`

	DefaultRequest, DefaultIdle, DefaultTunnel, DefaultTotal bool `yaml:"-"` // set if the document omits the key
}

// IsDefault reports whether the document omits all keys.
func (t *RouteTimeout) IsDefault() bool {
	return t.DefaultRequest && t.DefaultIdle && t.DefaultTunnel && t.DefaultTotal && t.Attempt == 0
}

// Inherit fills the keys that a route omits with the values from its listener.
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
	t.Attempt = cmp.Or(t.Attempt, l.Attempt)
	if t.Attempt >= t.Request {
		t.Attempt = 0
	}
}

// Retry selects the requests that are sent again.
type Retry struct {
	// Maximum number of attempts, including the first. Attempts that no backend processed do not count.
	Attempts int `yaml:"attempts" default:"2" range:"1..10"`
	// Failures after which a request is retried. `connect` means that no connection to the backend could be opened.
	// `reset` means that the connection closed before the response. `refused` means that the backend did not process
	// the request. `timeout` means that the attempt exceeded `timeout.attempt`.
	On []string `yaml:"on" default:"connect,reset,refused,timeout" one:"connect|reset|refused|timeout"`
	// Status codes after which a request is retried on another backend, such as `503` or `"502-504"`. The request's
	// method must be in `methods`. The client gets the response of the last attempt. Default: none.
	Status Statuses `yaml:"status"`
	// Methods that are safe to send to a second backend. List only idempotent ones. Requests with other methods are
	// retried only if no backend can have processed them.
	Methods []string `yaml:"methods" default:"GET,HEAD,OPTIONS,PUT,DELETE,QUERY"`
	// Maximum share of the pool's requests that may be retries, measured over 10 s. Ten retries are always allowed.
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
	// Whether the new URL keeps the request's query. Default: `drop` with `path`, and `keep` without.
	Query string `yaml:"query" one:"keep|drop"`
	// Redirect to the request's path with repeated slashes merged, such as /a/b for /a//b. If this is the redirect's
	// only change, the route matches only paths with `//`.
	MergeSlashes bool `yaml:"merge_slashes"`

	HostTemplate, PathTemplate *placeholder.Template `yaml:"-" json:"-"` // nil if the key is absent
}

// NoResponse is the status of a route that ends requests without a response.
const NoResponse = 444

// Respond is a fixed response.
type Respond struct {
	// Status code. With 444, as in nginx, the client gets no response: lbd closes the connection, or resets the HTTP/2
	// or HTTP/3 stream.
	Status int `yaml:"status" default:"200" range:"200..599"`
	// Response body, sent exactly as written. A response has at most one of body, text and file.
	Body string `yaml:"body" range:"0..64KiB"`
	// Response body with placeholders, such as `{client}`. Clients control the values of placeholders, so the content
	// type is always text/plain.
	Text string `yaml:"text" range:"0..64KiB"`
	// File with the response body, up to 1 MiB. Its extension selects the content type, unless `headers` sets one. The
	// response has an ETag. Changes to the file take effect at once.
	File string `yaml:"file"`
	// Response headers.
	Headers map[string]string `yaml:"headers"`

	Template *placeholder.Template `yaml:"-" json:"-"` // the parsed Text; nil if the key is absent
	named    *fileName             // File and its position in the document
}

// HasBody reports whether a key sets the body.
func (r *Respond) HasBody() bool { return r.Body != "" || r.Text != "" || r.File != "" }
