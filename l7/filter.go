package l7

import (
	"context"
	"crypto/tls"
	"net/netip"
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
	// Name appears in logs and metrics. The default is the name in the configuration file, or in a
	// config.Config the name of one of its functions.
	Name string

	// Blocking filters may block: each of their phases runs on a goroutine, while the
	// request waits. While 256 phases of a worker do so, only clients with few of them get
	// more, up to 512. Other requests get a 503.
	Blocking bool

	// MaxBlocking gives the filter its own bound on phases in progress, in place of those 256. Raise it for a filter
	// that holds requests, for example until a backend has started. Each waiting phase costs a goroutine.
	// Hold them in Request, which runs once, and not in Pick. Each route that has the filter counts separately.
	MaxBlocking int

	// Borrows saves a copy of each head. The strings of a request and its response then point into memory that the next
	// request overwrites, so the filter must not keep one, as the key of a map for example, without strings.Clone.
	// It must also return a new Response each time, because other filters change it.
	Borrows bool

	// Inline reports whether the Request phase of a Blocking filter can run on the loop for
	// this request, because it will not block.
	Inline func(*Session) bool

	// Identity names request fields that backends trust because this filter sets them, such
	// as the user's name. The proxy removes them from the requests and trailers of clients
	// before routing, on all listeners and routes. Fields that clients send on their own behalf, such as Authorization and
	// Cookie, are removed only on this filter's route, and from other requests to its backends. docs/guides/headers.md lists them.
	Identity []string

	// Cacheable permits the filter after `cache`, where it runs only when the cache fetches a response. Set it if its
	// Request, Pick and Upstream phases depend only on the URL and on what the cache has in its key. They get a new
	// Session, without the Locals of earlier filters.
	//
	// Without it, these phases count as guards, and the
	// configuration is rejected, because strangers would get stored responses without passing them.
	Cacheable bool

	// Authorizes declares that the filter rejects clients by their address or credentials. The command validate then
	// warns about routes by which a request reaches the same backends without it.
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

	// Start does what must succeed before the filter gets a request, such as loading a list. Each worker calls it once for
	// each filter that it builds: at its own start, and for a change of the configuration, even if that is not applied in
	// the end. The command validate never calls it. An error or a panic fails the start, the upgrade or the reload with
	// that message, and what served before keeps serving.
	//
	// A worker calls the Start functions one after the other, and they have 30 s together. The context ends only if
	// that time passes or one of them fails, so a client may keep it.
	Start func(context.Context) error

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

	// Certificate is tls.Config.GetCertificate for a listener that has the filter, which then needs no certificate
	// files. It runs for each full handshake, off the loop, and may block until the context of its argument ends with
	// the handshake. While 1024 calls of a worker do so, only clients with few of them get more. If it
	// returns nil and no error, the listener's own certificates apply. An error or a panic fails the handshake.
	Certificate func(*tls.ClientHelloInfo) (*tls.Certificate, error)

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

	// RequestBody receives the body in pieces and returns what the backend gets instead.
	// The bool marks the last piece, which may be empty. The argument is valid during the
	// call only; the result must stay unchanged until the next one.
	RequestBody func(*Session, []byte, bool) ([]byte, error)

	// Pick selects the backend of an attempt: one of Session.Backends, or any other address, such as
	// &l7.Backend{Address: "10.0.3.7:8080"}. A route with such a filter needs no pool. If Pick returns nil, the next
	// filter or the pool's balancer selects the backend. A handler and a folder count as the last filter of their route, so
	// a Pick on a listener must return nil for their requests.
	//
	// No other backend ever replaces the choice. If it was drained or removed a moment ago, Pick runs once more. If the
	// proxy cannot follow that choice either, the client gets a 503.
	Pick func(*Session) (*Backend, error)

	// Upstream edits the head that the backend of an attempt gets. Hop-by-hop fields are
	// removed already, and the proxy's own fields are set.
	Upstream func(*Session, *Request) error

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

	extras any // a *stock.Extras, or nil
}

// FilterName returns Name. It makes a Filter an element of the Filters of package config.
func (f Filter) FilterName() string { return f.Name }

// Always is the Movable function of a filter that stores nothing in a request.
func Always(*Session) bool { return true }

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

// Builder builds a filter that a configuration file names, and returns an error if its settings are wrong. A program
// whose configuration is in Go needs none.
//
// It runs for each route or listener that names the filter, and also to validate a configuration. So it must neither
// start goroutines nor open connections: see Filter.Start and Filter.Run. A reload keeps the filter if its settings, the
// files that they name, and the match of its route or the name of its listener are the same.
type Builder func(Settings) (Filter, error)

// Settings is the value under a filter's name in a configuration file.
type Settings interface {
	// Decode reads the settings into the struct to which v points. Unknown keys are errors, and each error has its line
	// and column. Fields can be strings, numbers, booleans, durations, addresses of net/netip, the types of package
	// setting, any encoding.TextUnmarshaler, and structs, slices and maps of those. Their tags are:
	//
	//	yaml:"key"      the key; a field without this tag is not read
	//	need:"true"     the key is required
	//	default:"2s"    the value if the key is absent
	//	range:"1..64"   the bounds of a number, or of the length of a list or text
	//	one:"a|b"       the permitted values
	Decode(v any) error
	// Key returns the value of a key, so that an error can point at it. If the key is absent, it returns the receiver.
	Key(name string) Settings
	// Errorf returns an error with the line and column of the value.
	Errorf(format string, args ...any) error
}
