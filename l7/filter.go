package l7

import (
	"context"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
)

// Filter reads or changes the requests and responses of a listener or a route. It has one function per
// phase, and those that are nil cost nothing. Phases of the request run from the listener's
// first filter to the route's last, phases of the response from the last to the first. If a filter
// responds itself, only the filters before it see that response. For a request that the filter's when or unless
// excludes, no phase runs.
//
// Phases run on the event loop and must not block unless Blocking is set. One Filter serves
// many requests at once, on several threads. Keep the state of a single request in a Local.
//
// An error that a phase returns ends the request, see Error. A panic ends it with a 500. A phase that changes
// the path to one for which IsResolved is false ends it with a 400.
type Filter struct {
	// Name appears in logs and metrics. The default is the name in the configuration.
	Name string

	// Blocking filters may block: each of their phases runs on a goroutine, while the
	// request waits. While 256 phases of a worker do so, only clients with few of them get
	// more, up to 512. Other requests get a 503.
	Blocking bool

	// Inline reports whether the Request phase of a Blocking filter can run on the loop for
	// this request, because it will not block.
	Inline func(*Session) bool

	// Identity names request fields that backends trust because this filter sets them, such
	// as the user's name. The proxy removes them from the requests and trailers of clients
	// before routing, on all listeners and routes. Fields that clients send on their own behalf, such as Authorization and
	// Cookie, are removed only on this filter's route, and from other requests to its backends. docs/reference/headers.md lists them.
	Identity []string

	// ProxyFields names request fields in which this filter describes the client's connection. The proxy treats them
	// as X-Real-IP: it removes them as those of Identity, except from the heads that trusted proxies send.
	ProxyFields []string

	// Discards has patterns, such as x-debug-*, of the request fields that this filter removes or sets for the backend.
	// If the filter is on a listener and has no condition, the proxy removes the client's values before routing, so that no
	// condition or limit depends on them. It keeps the fields that a filter of the listener names in Copies, those that it accepts from
	// a trusted proxy, and those that clients send on their own behalf (see Identity).
	Discards []string

	// Sets names request fields that this filter sets or adds for the backend. If its conditions select some clients, by
	// address or by a header, cookie or parameter, the proxy removes these fields from all requests, as those of Identity.
	Sets []string

	// Copies names the request fields whose values this filter puts into other fields.
	Copies []string

	// ChecksAuthorization declares that the filter passes a request only after it has verified or
	// replaced its Authorization field. So the field reaches the filter even if Identity names it.
	ChecksAuthorization bool

	// Authorizes declares that the filter rejects clients by their address or credentials. A
	// configuration with such a filter after `cache` is refused: clients would get stored
	// responses without passing it.
	Authorizes bool

	// Authenticates declares that the backend can tell the users of this filter apart, although
	// the request may have neither Authorization nor a field of Identity. The cache treats their
	// requests as ones with Authorization.
	Authenticates bool

	// RewritesPath declares that the backend gets another path than the client sent. The proxy then rejects paths
	// such as /app/..%2Fsecret with a 400: some backends resolve the dots, and would leave the new prefix.
	RewritesPath bool
	// AddsNoRights declares that a request has no more rights at the backend after the filter than before. If
	// backends may read a path as that of another route, the proxy serves it only by a route that has the filters of
	// both, and no further ones except such filters.
	AddsNoRights bool
	// ReadOnly declares that the filter changes neither the requests nor the responses that pass it.
	// The proxy then does not check their headers again.
	ReadOnly bool

	// Cache makes the filter the HTTP cache of its route. Such a filter has no phase but Upstream, which must not block and
	// runs before the key is built.
	Cache *CacheSettings

	// Share gets the counts that this filter has in common with the other workers of the node. It
	// runs once, before the first request.
	Share func(*Counts)
	// ShareName gives the same counts to all filters of this Builder that have it, on any listener or route.
	ShareName string

	// Run does work in the background, such as refreshing a list. Each worker calls it on a goroutine when it commits
	// the configuration, never for a validation; requests do not wait for it. It continues across reloads that keep the
	// filter, see Builder. Its context ends after the filter was replaced and its last request has ended, or when the
	// worker exits, which waits 1 s for it. After an error or a panic the proxy logs that, and calls Run again after 1 s,
	// and twice as late each further time, up to 1 min. It cannot recover panics of goroutines that Run starts.
	Run func(context.Context) error

	// Gauges reports present values of the filter, such as the length of a list, by one call of set for each. They become
	// lbd_filter_state with the labels name and pid, because only the reader knows whether the values of workers add up.
	// Those of a worker's filters with one name do. Names and values have the bounds of Session.Observe. It runs off the
	// loop whenever a worker reports its metrics, concurrently with itself and all other functions, and must not block.
	Gauges func(set func(name string, v float64))

	// Connect decides about each new connection of a listener that has the filter; on a route it does not run. It is the
	// only phase on tcp and tls listeners. It runs after the PROXY header and before the TLS handshake, with QUIC
	// after that. An error or a panic resets the connection; an Error gives the reason for the log. It runs on the loop,
	// also in a Blocking filter. A reload does not repeat it for open connections.
	Connect func(*Conn) error

	// Rate replaces Request in a filter that limits requests over all nodes of the cluster. Requests
	// above a limit get a 429. While another node counts, the loop serves other requests.
	Rate func(*Session) Rate

	// MaxBody is the longest body of a request, in bytes; 0: no limit. A longer Content-Length gets a 413 before
	// ReadBody and Request. A body of unknown length gets it at the first byte too many, and a backend never receives
	// its end. Neither MaxBody nor ReadBody applies to tunnels, or to gRPC calls to pools with the protocol grpc,
	// which may be endless.
	MaxBody int64

	// ReadBody delays the filter's Request phase until this many bytes of the body, or its end, were received; see
	// Session.Body. No backend is selected meanwhile, so the proxy itself responds to Expect: 100-continue. The bytes
	// count in the client's share of limits.memory (503), a slow client gets a 408, and retries can send them again.
	// A filter with a Request phase also waits for a gRPC stream to an http2 pool; one that only buffers does not.
	ReadBody int64

	// Request runs once, after the head was received. A response ends the request here, and
	// no backend gets it.
	Request func(*Session) (*Response, error)

	// Subrequest replaces Request in a filter that needs the response of a pool to decide about
	// a request. It returns nil if it needs none. The loop serves other requests until Answer gets the
	// response, which can have any status. If the pool does not respond, the client gets an
	// error. A response that Answer returns is sent as one of Request.
	Subrequest func(*Session) (*Subrequest, error)
	Answer     func(*Session, *Response) (*Response, error)

	// RequestBody receives the body in pieces and returns what the backend gets instead.
	// The bool marks the last piece, which may be empty. The argument is valid during the
	// call only; the result must stay unchanged until the next one.
	RequestBody func(*Session, []byte, bool) ([]byte, error)

	// Pick selects the backend of an attempt. If it returns nil, the next filter or the
	// pool's balancer selects it. The balancer also replaces a backend that an operator
	// drains.
	Pick func(*Session) (*Backend, error)

	// Upstream edits the head that the backend of an attempt gets. Hop-by-hop fields are
	// removed already, and the proxy's own fields are set.
	Upstream func(*Session, *Request) error

	// EditHeader makes the changes of the Upstream phase to a copy of the request's fields, for Session.EditedHeader.
	// No backend is selected then. It must not block.
	EditHeader func(*Session, *Header) error

	// Overwrites reports whether the filter sets, edits or removes a request field with this name. The proxy removes
	// such fields from the trailers, which some backends merge with the head. It runs on the loop.
	Overwrites func(name string) bool

	// Retry runs after a failed attempt if a retry is possible, and can prevent it.
	Retry func(*Session, error) bool

	// RetryStatus gets each response of a backend with a status from 400 on, unless retry.status repeats the request
	// already. If it returns true, the proxy discards the response and makes another attempt, at another backend if
	// there is one. It does so for any method: the filter vouches that the backend has not executed the request. The
	// client still gets the response if retry.attempts or retry.budget is used up, or if the body is longer than both
	// 64 KiB and ReadBody. It runs on the loop, also in a Blocking filter, and must not keep the response.
	RetryStatus func(*Session, *Response) bool

	// Response runs once, when the response's head was received or generated, and can edit
	// it. It also runs for a 101, but no body phase runs for the bytes of the tunnel. An error or
	// another status closes the backend's connection.
	Response func(*Session, *Response) error

	// ResponseBody is like RequestBody, for the response.
	ResponseBody func(*Session, []byte, bool) ([]byte, error)

	// Fail can supply the response for an error. The first one that is not nil is sent.
	Fail func(*Session, error) *Response

	// Log runs once, after the last byte or the error, which is nil for complete responses. If an upgrade moves the
	// request, it runs in the old worker at that moment, with a nil error, unless Movable allows otherwise.
	Log func(*Session, error)

	// Movable reports whether the filter of another worker can continue this request: its further phases need no Local and
	// nothing else that the Request and body phases have stored. Before the response, that worker repeats the Upstream
	// phase, which must not block, and discards its result. Without Movable, a request moves only once its client has the
	// head of the response, unless the filter has no phases but Request and Log. It never moves while a filter reads a
	// body. Movable runs on the loop, at any time after the head was sent to the backend. See Always.
	Movable func(*Session) bool
}

// Always is the Movable function of a filter that stores nothing in a request.
func Always(*Session) bool { return true }

// Role returns the properties of the filter that concern other filters and routes.
func (f *Filter) Role() (all config.Role) {
	add := func(role config.Role, has bool) {
		if has {
			all |= role
		}
	}
	add(config.Authorizes, f.Authorizes)
	add(config.Identifies, f.Authenticates || len(f.Identity) > 0)
	add(config.Caches, f.Cache != nil)
	add(config.CountsInCluster, f.Rate != nil)
	add(config.RewritesPath, f.RewritesPath)
	add(config.AddsNoRights, f.AddsNoRights)
	add(config.Connects, f.Connect != nil)
	add(config.OnlyConnects, f.Connect != nil && !f.seesRequests())
	return all
}

// seesRequests reports whether the filter has any effect on a route.
func (f *Filter) seesRequests() bool {
	return f.Cache != nil || f.MaxBody > 0 || f.ReadBody > 0 || f.Rate != nil || f.Request != nil || f.Subrequest != nil ||
		f.RequestBody != nil || f.Pick != nil || f.Upstream != nil || f.Retry != nil || f.RetryStatus != nil ||
		f.Response != nil || f.ResponseBody != nil || f.Fail != nil || f.Log != nil
}

// Conn is a new connection of a client, for a Connect phase.
type Conn struct {
	// Client is the peer, or the source in the PROXY header. It is invalid on a Unix socket. Unlike Session.Client, it
	// can be a trusted proxy, because no request has named the client yet.
	Client   netip.AddrPort
	Local    netip.AddrPort // address to which the client connected
	Listener string         // name
	// HasRequests reports that the other phases get the requests of the connection. It is false on tcp and tls listeners,
	// and for passthrough.
	HasRequests bool
}

// Builder builds a filter from its settings, and returns an error if they are wrong. A new
// configuration keeps the filter of the old one if its settings, the files that they name
// and the match of its route, or the name of its listener, are the same. A builder also runs to
// validate settings, so it must start no goroutine: see Filter.Run.
type Builder func(config.Node) (Filter, error)

// Check returns config.Options.Filters for these builders: functions that check the
// settings of a filter.
func Check(filters map[string]Builder) map[string]func(config.Node) error {
	checks := map[string]func(config.Node) error{}
	for name, build := range filters {
		checks[name] = func(n config.Node) error {
			f, err := build(n)
			n.Declare(f.Role())
			identity := slices.DeleteFunc(slices.Clone(f.Identity), httpfield.BelongsToClient)
			n.Reserve(config.ReservedFields{Identity: identity, FromProxy: f.ProxyFields, Discards: f.Discards, Copies: f.Copies, Sets: f.Sets})
			return err
		}
	}
	return checks
}
