package config

import (
	"net"
	"net/netip"
	"regexp"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/config/placeholder"
)

// PoolProtocol is the protocol that a pool's backends speak.
type PoolProtocol string

// The pool protocols. GRPC is HTTP/2 with gRPC's error mapping.
const (
	HTTP1 PoolProtocol = "http1"
	HTTP2 PoolProtocol = "http2"
	GRPC  PoolProtocol = "grpc"
)

// Pool is a group of backends with a balancer and a health check.
type Pool struct {
	Name string `yaml:"-"`

	// Protocol of requests to the backends. `grpc` is HTTP/2 with gRPC status codes for errors.
	Protocol PoolProtocol `yaml:"protocol" default:"http1" one:"http1|http2|grpc"`
	// TLS to the backends; `{}` uses the defaults. Default: no TLS.
	TLS *ClientTLS `yaml:"tls"`
	// Load-balancing algorithm. `ewma` uses the backends in turn, but avoids busy, slow and failing ones. `maglev` and
	// `ring_hash` use consistent hashing on the key in `hash`. `first` is for pools in which only one backend may serve
	// at a time, such as a database's primary. It uses only the first healthy backend in the list, with backups last.
	// When lbd switches to another backend, it closes the connections to the others. With a `mysql`, `postgres` or
	// `redis` check, the current backend stays in use as long as it passes the check and is not read-only.
	Balance string `yaml:"balance" default:"ewma" one:"ewma|round_robin|least_request|random|maglev|ring_hash|first"`
	// Key for consistent hashing, for `maglev` and `ring_hash`. Default: the client's address.
	Hash *HashKey `yaml:"hash"`
	// Load above which `maglev` and `ring_hash` send a key to another backend. For example, with `1.25x` a backend
	// takes at most 1.25 times its fair share of the requests in progress. Default: a key always keeps its backend.
	BoundedLoad Factor `yaml:"bounded_load" range:"1x..1000x"`
	// Cookie that keeps each client on the same backend. `sticky: edge` is short for `sticky: { cookie: edge }`.
	// Default: no sticky sessions.
	Sticky *Sticky `yaml:"sticky"`
	// Limits and timeouts for connections to the backends.
	Connections PoolLimits `yaml:"connections"`
	// Keep slow clients away from the backends. lbd reads a request's whole body before it selects a backend, and reads
	// the response as fast as the backend sends it. Long bodies go to the disk; see `limits.buffer`. gRPC calls and
	// WebSockets are never buffered.
	Buffer bool `yaml:"buffer"`
	// Time over which a recovered backend's share of requests rises from 10 % to its full weight.
	SlowStart time.Duration `yaml:"slow_start" range:"0s..1h"`
	// If the share of healthy backends falls below this value, lbd spreads the traffic over more backends. For example,
	// with `50%` and 10 backends, lbd also uses the backups once fewer than 5 backends are healthy. If no backup is
	// healthy, it uses all 10 backends, healthy or not. This protects the remaining healthy backends from overload.
	Panic Share `yaml:"panic" words:"off=0%"`
	// Active health check. Default: none, and every backend counts as healthy.
	Check *Check `yaml:"check"`
	// Passive health checks: lbd temporarily stops using (ejects) a backend that fails more requests than the others.
	// `outlier: off` ejects none.
	Outlier OutlierPolicy `yaml:"outlier"`
	// Backends of the pool. Each entry can be just an address or a host name, with its port: `["10.0.1.1:8080",
	// "app2:8080"]`.
	Backends []*Backend `yaml:"backends" range:"0..10000"`
	// Source of additional backends: DNS, a file, an HTTP server or a registry.
	Discover *Discovery `yaml:"discover"`
	// Networks and ports from which scripts may register backends. `lbctl backend add`, `set` and `remove` then change a
	// list outside the configuration, which no deploy undoes. They also work through the deploy socket. Default: none.
	Register *Register `yaml:"register" json:",omitzero"`
	// Pool that gets the requests and connections while this one has no healthy backend. Default: none.
	Fallback string `yaml:"fallback"`
	// Send the client's address in a PROXY header on each connection. `v1` is the text format, and `v2` the binary one.
	// Requests from different clients then never share a connection. Default: no PROXY header.
	ProxyProtocol string `yaml:"proxy_protocol" one:"v1|v2"`
	// Source address for connections and checks to the backends. Default: selected by the kernel.
	Bind netip.Addr `yaml:"bind"`

	Names []string `yaml:"-"` // the configured backend addresses that use a host name, such as app.internal:80

	hasProxyKeys bool // the pool sets a key that applies only to the proxy, not to L4 services
}

// ClientTLS configures TLS to backends.
type ClientTLS struct {
	// PEM file with the CAs that sign the backends' certificates. Default: the system's CAs.
	CA string `yaml:"ca"`
	// Name that the backends' certificates must contain, which lbd also sends (SNI). `"{host}"` uses the host of each
	// request. `"*"` accepts any name in a certificate that `ca` has signed, and requires that key. Default: the
	// backend's host name.
	ServerName string `yaml:"server_name"`
	// PEM file with the client certificate that the proxy presents.
	Cert string `yaml:"cert"`
	// PEM file with the private key of the client certificate.
	Key string `yaml:"key"`
	// Accept every certificate without verification. `lbctl status` shows a warning.
	Insecure bool `yaml:"insecure"`
}

// hostPlaceholder is the only placeholder that ClientTLS.ServerName accepts.
const hostPlaceholder = "{host}"

// NamedByHost reports whether the server name is the host of each request. t may be nil.
func (t *ClientTLS) NamedByHost() bool { return t != nil && t.ServerName == hostPlaceholder }

// AcceptsAnyName reports whether backends are verified by their CA alone. t may be nil.
func (t *ClientTLS) AcceptsAnyName() bool { return t != nil && t.ServerName == "*" }

// HashKey selects the part of a request that consistent hashing uses.
type HashKey struct {
	// Request header whose value selects the backend.
	Header string `yaml:"header"`
	// Cookie whose value selects the backend. A client's first request lacks the cookie, so its second request may go
	// to a different backend; `sticky` prevents this.
	Cookie string `yaml:"cookie"`
	// Select the backend by the client's address.
	Client bool `yaml:"client"`
	// Text whose value selects the backend. It contains placeholders, as in `{path}` or
	// `{query.token|header.authorization}`. Requests in which all placeholders are empty are spread at random.
	Key string `yaml:"key"`
	// Regular expression (RE2) with one group, which selects the part of the value to hash. If it does not match, the
	// whole value is hashed.
	Regex string `yaml:"regex"`

	Template *placeholder.Template `yaml:"-" json:"-"` // the parsed Key
	Pattern  *regexp.Regexp        `yaml:"-" json:"-"` // the compiled Regex
}

// Sticky configures sticky sessions.
type Sticky struct {
	// Name of the cookie. The proxy sets it in responses, and its value identifies the backend
	// without revealing the address.
	Cookie string `yaml:"cookie" need:"true" short:"true"`
	// Time without a request after which a session ends. Default: until the browser closes.
	MaxAge time.Duration `yaml:"max_age" range:"1m..720h"`
	// How long a draining backend still gets requests from the clients whose cookie names it. After that, these clients
	// move to other backends, and `drain.timeout` starts for the requests in progress.
	DrainTimeout time.Duration `yaml:"drain_timeout" default:"15s" range:"0s..24h"`
}

// PoolLimits bounds a pool's connections.
type PoolLimits struct {
	// Maximum number of open connections per backend, summed over all worker processes of a node. With `http2` and
	// `grpc`, each thread can always open one connection, even above the limit. If you omit the key, the default
	// applies to each process separately. The default also does not count tunnels, TCP connections or responses of
	// unknown length, such as event streams.
	PerBackend int `yaml:"per_backend" default:"1024" range:"1..1000000"`
	// How long a request waits when a limit is reached, before it gets a 503. Requests also wait during an outage, in
	// case a backend returns. The time then counts from the start of the outage. For example, with `5s`, a request that
	// arrives 3 s into an outage waits for at most 2 s. If you omit the key, a request that `adaptive` delays may wait
	// for as long as it would wait for a response (`timeout.request`).
	Wait time.Duration `yaml:"wait" default:"10s" range:"0s..5m"`
	// Maximum number of concurrent requests per backend, summed over all worker processes of a node. 0 means no limit.
	Requests int `yaml:"requests" range:"0..1000000"`
	// Limit concurrent requests automatically while the backends are overloaded. Excess requests then wait in lbd, and
	// clients that the pool has served in the last 5 minutes go first. Setting `requests` or `per_backend` replaces
	// this limit. This key is experimental.
	Adaptive bool `yaml:"adaptive" json:",omitzero"`
	// Maximum number of idle connections per backend and worker process.
	Idle int `yaml:"idle" default:"1024" range:"0..100000"`
	// Number of idle connections to open in advance, per backend and worker process.
	MinIdle int `yaml:"min_idle" range:"0..1000"`
	// Time after which an idle connection is closed. A shorter time that a backend announces
	// (Keep-Alive header) takes precedence.
	IdleTimeout time.Duration `yaml:"idle_timeout" default:"60s" range:"1s..24h"`
	// Age after which a connection gets no new requests, shortened at random by up to 10 %.
	MaxAge time.Duration `yaml:"max_age" default:"5m" range:"1s..24h"`
	// Timeout for opening a connection, including the TLS handshake.
	ConnectTimeout time.Duration `yaml:"connect_timeout" default:"2s" range:"1ms..5m"`

	DefaultPerBackend, DefaultWait bool `yaml:"-"` // set if the document omits the key
}

// Check is an active health check.
type Check struct {
	// Path to request in an HTTP check. A check has exactly one of http, tcp, udp, dns, grpc, mysql, postgres, redis
	// and func.
	HTTP string `yaml:"http"`
	// Check that the backend accepts a TCP connection.
	TCP bool `yaml:"tcp"`
	// Check the backend with a UDP datagram, which is empty unless `send` is set. An ICMP "port unreachable" fails the
	// check. A missing reply fails it only if `receive` is set.
	UDP bool `yaml:"udp" json:",omitzero"`
	// Name to look up in a DNS check over UDP. The response code must be NOERROR.
	DNS string `yaml:"dns" json:",omitzero"`
	// Service name for a gRPC health check; "" checks the whole server.
	GRPC *string `yaml:"grpc"`
	// Check a MySQL or MariaDB server by logging in. `mysql: lbd_check` is short for `mysql: { user: lbd_check }`.
	MySQL *MySQLCheck `yaml:"mysql"`
	// Check a PostgreSQL server by logging in. `postgres: lbd_check` is short for `postgres: { user: lbd_check }`.
	Postgres *PostgresCheck `yaml:"postgres"`
	// Send PING to Redis or Valkey. `redis: primary` is short for `redis: { role: primary }`.
	Redis *RedisCheck `yaml:"redis"`
	// Name of a check that your own Go program defines in `daemon.Program.Checks`.
	Func string `yaml:"func" json:",omitzero"`
	// Status codes that count as healthy, for `http`.
	Expect Statuses `yaml:"expect" default:"200-299"`
	// Status codes with which a backend asks to be drained, for `http`, such as `404`. They override `expect`. lbd
	// ignores the request while the pool has no other usable backend. Default: none.
	Drain Statuses `yaml:"drain" json:",omitzero"`
	// Request method, for `http`.
	Method string `yaml:"method" default:"GET" one:"GET|HEAD|OPTIONS|POST"`
	// Text that the first 64 KiB of the response body must contain, for `http`.
	Body string `yaml:"body" range:"1..4096"`
	// Host header of the request, for `http` and `grpc`. In a pool with `tls.server_name: "{host}"`, every check with
	// TLS also uses this value as the server name. Default: the backend's name or address.
	Host string `yaml:"host"`
	// Additional request headers, for `http` and `grpc`. Diffs and reports do not show their values.
	Headers map[string]string `yaml:"headers" range:"0..32"`
	// Text to send once a `tcp` check has connected, or in the datagram of a `udp` check.
	Send string `yaml:"send" range:"1..4096"`
	// Text that the reply must contain, in its first 64 KiB for `tcp` or its first 1200 bytes for `udp`.
	Receive string `yaml:"receive" range:"1..4096"`
	// Sequence of messages that a `tcp` check exchanges with the backend, instead of a single `send` and `receive`.
	// Each step first sends and then receives. A `udp` check can have only one step.
	Steps []CheckStep `yaml:"steps" range:"1..16"`
	// Port to check. If it differs from the backend's port, the pool's `protocol`, `tls` and `proxy_protocol` do not
	// apply to the check. Default: the backend's port.
	Port int `yaml:"port" range:"1..65535"`
	// IP address to check. Default: the backend's address.
	Address netip.Addr `yaml:"address"`
	// Use TLS for the check, even if the pool has no `tls` or the check uses another port. The certificate is verified
	// only if the pool has `tls`. A `tcp` check offers no application protocol (ALPN), unless the pool uses HTTP/2.
	TLS bool `yaml:"tls"`
	// Fail the check if the backend's certificate expires within this time, such as `7d`.
	Certificate time.Duration `yaml:"certificate" range:"1m..720h"`
	// Time between two checks of a backend, with 10 % jitter.
	Interval time.Duration `yaml:"interval" default:"2s" range:"100ms..1h"`
	// Time between two checks while lbd confirms a change in a backend's health, such as after a failure.
	// Default: a quarter of `interval`, at least 100ms.
	Fast time.Duration `yaml:"fast" range:"100ms..1h"`
	// Time after which a check without a result fails. A backend that accepted the connection before the timeout counts
	// as busy instead of down. A busy backend keeps its connections, but gets new requests only if no backend is
	// healthy.
	Timeout time.Duration `yaml:"timeout" default:"1s" range:"10ms..1m"`
	// Successful checks in a row after which a backend is healthy.
	Rise int `yaml:"rise" default:"2" range:"1..100"`
	// Failed checks in a row after which a backend is unhealthy.
	Fall int `yaml:"fall" default:"3" range:"1..100"`
	// What happens to open connections and requests when a backend goes down. With `keep`, they continue. With `close`,
	// lbd ends them, so that clients connect to another backend. lbd never ends them if the backend is merely busy, for
	// example if it answers the check with 429.
	Down string `yaml:"down" default:"keep" one:"keep|close"`
}

// CheckStep is one step of a dialogue with a backend.
type CheckStep struct {
	// Text to send.
	Send string `yaml:"send" range:"1..4096"`
	// Bytes to send, as pairs of hexadecimal digits. Spaces are ignored.
	SendHex string `yaml:"send_hex" range:"2..16384"`
	// Text that the backend must send. It must appear within 64 KiB after the text that the previous step matched.
	Receive string `yaml:"receive" range:"1..4096"`
	// Bytes that must arrive, written like `send_hex`.
	ReceiveHex string `yaml:"receive_hex" range:"2..16384"`
}

// DatabaseRole is the role that a check requires of a database.
type DatabaseRole string

// The roles other than "any".
const Primary, Replica DatabaseRole = "primary", "replica"

// MySQLCheck is a check of MySQL or MariaDB.
type MySQLCheck struct {
	// User to log in as. It needs no privileges.
	User string `yaml:"user" need:"true" short:"true"`
	// Password of the user. Default: none.
	Password string `yaml:"password"`
	// Role that a healthy backend must have. A server counts as a replica if `read_only` is on.
	Role DatabaseRole `yaml:"role" default:"any" one:"any|primary|replica"`
}

// PostgresCheck is a check of PostgreSQL.
type PostgresCheck struct {
	// User to log in as. It needs no privileges.
	User string `yaml:"user" need:"true" short:"true"`
	// Password of the user. If it is not set and the role is `any`, a server that asks for a password counts as
	// healthy. Default: none.
	Password string `yaml:"password"`
	// Database to connect to.
	Database string `yaml:"database" default:"postgres"`
	// Role that a healthy backend must have. A server counts as a replica while it is in recovery.
	Role DatabaseRole `yaml:"role" default:"any" one:"any|primary|replica"`
}

// RedisCheck is a check of Redis or Valkey.
type RedisCheck struct {
	// Role that a healthy backend must have, as INFO reports it.
	Role DatabaseRole `yaml:"role" default:"any" one:"any|primary|replica" short:"true"`
	// User to log in as, with `password`. Default: the default user.
	User string `yaml:"user"`
	// Password for AUTH. Default: none.
	Password string `yaml:"password"`
}

// Statuses are ranges of HTTP statuses, "200-299,404".
type Statuses []StatusRange

// StatusRange is an inclusive range of HTTP statuses, "200-299" or "200".
type StatusRange struct{ From, To int }

// OutlierPolicy decides when a backend is ejected because its requests fail.
type OutlierPolicy struct {
	// Minimum number of failed requests (5xx, resets and timeouts) before a backend is ejected. Normally, the backend
	// must also fail more often than the others. With `max_ejected: 100%`, a backend is always ejected after this many
	// failures in a row, and failed connections count too.
	Consecutive5xx int `yaml:"consecutive_5xx" default:"5" range:"1..10000"`
	// Time after which an ejected backend gets trial requests. The backend returns to the pool when three in a row
	// succeed.
	Eject time.Duration `yaml:"eject" default:"15s" range:"1s..24h"`
	// Maximum share of backends that can be ejected at the same time. A pool with several backends can always eject
	// one. With `100%`, backends are not compared with each other, so all of them can be ejected. Traffic then moves to
	// the backups, the fallback or another pool of a split.
	MaxEjected Share `yaml:"max_ejected" default:"50%" words:"off=0%" short:"true"`
}

// Backend is one server of a pool. A document can write it as just its address.
type Backend struct {
	// Address with a port, such as `192.0.2.1:80` or `[2001:db8::1]:80`, or `unix:/PATH`. It can also be a host name
	// with a port, such as `db1:5432`, which lbd resolves every 5 s with the host's resolver configuration.
	Address string `yaml:"address" need:"true" short:"true"`
	// Share of requests, relative to the other backends. With 0, the backend gets no new requests.
	Weight int `yaml:"weight" default:"1" range:"0..1000"`
	// Send requests to this backend only if no other is healthy. Backups share the requests, except
	// with `balance: first`.
	Backup bool `yaml:"backup"`
	// Port at which this backend is checked. Default: the pool's `check.port`.
	CheckPort int `yaml:"check_port" range:"1..65535" json:",omitzero"`
	// IP address at which this backend is checked. Default: the pool's `check.address`.
	CheckAddress netip.Addr `yaml:"check_address" json:",omitzero"`

	Found bool   `yaml:"-" json:"-"`          // discovered or registered, not listed
	Name  string `yaml:"-" json:",omitempty"` // the entry of Pool.Names that resolved to Address
	// Registered is set if a command has added the backend; see Pool.Register.
	Registered bool `yaml:"-" json:",omitzero"`
	// IPv6 is the second address of a dual-stack host name or pod. It is tried if Address refuses the connection.
	IPv6 netip.Addr `yaml:"-" json:",omitzero"`
}

// Host returns the host name that resolved to the backend's address, or "".
func (b *Backend) Host() string {
	host, _, _ := net.SplitHostPort(b.Name)
	return strings.TrimSuffix(host, ".")
}
