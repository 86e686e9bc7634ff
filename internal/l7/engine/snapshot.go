package engine

import (
	"cmp"
	"net/netip"
	"slices"
	"unique"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/geoip"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/clientip"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/netlist"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

// Snapshot is a complete configuration in the form that requests use. It never changes.
type Snapshot struct {
	generation uint64
	Config     *config.Config
	Limits     h1.Limits
	via        httpmsg.ViaTexts
	trusted    *clientip.Proxies
	geoIP      *geoip.DB
	files      *route.Files // the compiled lists, for the next snapshot
	banRules   []banRule
	Blocked    netlist.Union  // the networks listed in the protect.block files
	Allowed    []netip.Prefix // protect.allow with its files
	Cleaner    clientip.Cleaner
	guards     *guards // nil if no filter sets a header field that clients may also send
	challenged challengedPools
	Redact     telemetry.Redactor
	Listeners  map[string]*Listener
	https      *route.HTTPS // may be nil
	// reserved and reservedByPool hold the results of ReservedDigest. The map has only the pools with guarded fields.
	reserved       string
	reservedByPool map[string]string
	// formerBinds lists the old listeners that the last reload removed or moved to another address. Connections that
	// were accepted at the old addresses may keep sending requests; see mayUseChanged.
	formerBinds []*config.Listener
	// Routes begins with the configured routes, in order. A listener may have its own copy of a route (see
	// Common.joined). Such a copy is appended if it has a cache.
	Routes  []*Route
	Pools   []*Pool
	ByName  map[string]*Pool
	filters map[filterKey]Filter // the filters that the next snapshot can reuse
	parsed  config.ParsedFiles   // for the filters of the next snapshot
	// Background lists the filters that have a Run function. It may contain duplicates.
	Background []*l7.Filter
	// Unstarted lists the filters that have a Start function and are new in this configuration.
	Unstarted  []*l7.Filter
	serverTLS  map[string]*certs.Server // keyed by listener name
	challenges *certs.Challenges        // responses to ACME challenges; nil if no certificate comes from ACME
}

// Listener is the compiled form of a configured listener, with its routes.
type Listener struct {
	Config *config.Listener
	Index  *route.Table  // the route table; nil if the protocol has no routes
	Common *Common       // nil if the listener has no filters or timeouts of its own
	Secure *certs.Server // nil without TLS
	// ProxySenders holds the networks of proxy_protocol.from.
	ProxySenders netlist.List
	// Pool is the default destination on a tcp or tls listener. This pool gets the connections whose server name
	// selects no other pool.
	Pool *Pool

	// Serve is set only on the listener for other nodes. It handles their requests, which bypass routing.
	Serve func(*Exchange)
}

// PeerListener is the name that metrics use for the listener that serves other nodes, and for the pool made of those
// nodes. No configured listener or pool can have this name.
const PeerListener = "(cache)"

// ForNodes reports whether the listener serves other nodes of the cluster.
func (l *Listener) ForNodes() bool { return l.Serve != nil }

// containsPool reports whether p itself is one of s's pools. A pool from another snapshot qualifies only if it is
// unchanged, because snapshots then share the pointer. s may be nil.
func (s *Snapshot) containsPool(p *Pool) bool {
	return s != nil && p.Index < len(s.Pools) && s.Pools[p.Index] == p
}

// LimitsOf returns a configuration's limits for the HTTP/1 parser.
func LimitsOf(c *config.Config) h1.Limits {
	return h1.Limits{Head: int(c.Limits.Head), URI: int(c.Limits.URI), Fields: c.Limits.Fields, Keep: c.ProxyHeaders.Keeps}
}

// buildPool compiles a pool. If neither the pool's configuration nor its files have changed, the running pool is
// returned instead.
func (en *Engine) buildPool(c *config.Pool, index int, r *certs.Files) (*Pool, error) {
	pool := &Pool{Pool: l7.Pool{Name: c.Name}, Config: c, Index: index, poolState: en.poolState(c)}
	if c.Protocol != config.GRPC && c.Check != nil && c.Check.HTTP != "" {
		pool.checkStatuses = c.Check.Expect
	}
	key := endpointKey{Protocol: c.Protocol, noTLS: c.TLS == nil, sendsProxyHeader: c.ProxyProtocol != "", bind: c.Bind}
	key.proxyHeaderV1 = c.ProxyProtocol == "v1"
	if c.TLS != nil {
		key.tls, key.secrets, key.namedByHost = *c.TLS, r.ClientDigest(c.TLS), c.TLS.NamedByHost()
	}
	if c.TLS.AcceptsAnyName() {
		key.anyName, key.tls.ServerName = true, ""
	}
	serverName := key.tls.ServerName
	pool.secrets = key.secrets
	if v := en.View.Load(); v != nil && index < len(v.Pools) {
		if old := v.Pools[index]; old.Config == c && old.secrets == pool.secrets {
			return old, nil
		}
	}
	unlistedTLS, err := newUnlistedTLS(c, r)
	if err != nil {
		return nil, err
	}
	pool.settings, pool.unlistedTLS = unique.Make(key), unlistedTLS
	for _, b := range c.Backends {
		if slices.Contains(c.Names, b.Address) { // skip unresolved host names; only the supervisor resolves them
			continue
		}
		key.Address, key.ipv6 = b.Address, b.IPv6
		if c.TLS != nil {
			key.tls.ServerName = cmp.Or(serverName, b.Host())
		}
		e, err := en.endpoint(key, r)
		if err != nil {
			return nil, err
		}
		en.shareLimits(pool.add(b, e, en.load(b.ID(c.Name))))
	}
	return pool, nil
}

// endpoint returns the endpoint with this key, which an older generation may have created.
func (en *Engine) endpoint(key endpointKey, r *certs.Files) (*Endpoint, error) {
	en.mu.Lock()
	defer en.mu.Unlock()
	id := key.id()
	if e := en.endpoints[id]; e != nil {
		return e, nil
	}
	e, err := newEndpoint(key, len(en.Threads))
	if err != nil {
		return nil, err
	}
	if !key.noTLS {
		e.secure = new(clientTLS)
		e.secure.config, err = r.ClientConfig(&key.tls, key.Protocol, key.Address)
		if err != nil {
			return nil, err
		}
		if key.anyName {
			certs.AcceptAnyName(e.secure.config)
		}
	}
	en.endpoints[id] = e
	return e, nil
}

func (en *Engine) load(id terms.BackendID) *load {
	en.mu.Lock()
	defer en.mu.Unlock()
	if en.Loads[id] == nil {
		en.lastLoad++
		en.Loads[id] = &load{number: en.lastLoad, nodeCountKey: en.balancerKeys.Key(id.String())}
	}
	return en.Loads[id]
}

func (en *Engine) poolState(c *config.Pool) *poolState {
	en.mu.Lock()
	defer en.mu.Unlock()
	if en.pools[c.Name] == nil {
		p := newPoolState()
		p.key = en.balancerKeys.Key(c.Name)
		p.turns = en.Limits.Counter(p.key)
		p.outage.since = cmp.Or(en.Limits.Counter(^p.key), p.outage.since)
		en.pools[c.Name] = p
	}
	if c.Connections.Adaptive {
		en.pools[c.Name].limit.SaveIn(en.Limits.Counter(en.balancerKeys.Key("limit " + c.Name)))
	}
	return en.pools[c.Name]
}

// isMisdirected reports whether the request is for a host that the listener passes through without decrypting. A
// browser may send such a request on an existing connection to another host, if the certificate is valid for both hosts
// (RFC 9113, section 9.1.1). After a 421, the browser opens a new connection.
// The same goes for a host whose clients are verified differently from those of the connection's server name.
func (l *Listener) isMisdirected(r *l7.Request, host string) bool {
	return l != nil && (l.Config.Passthrough != nil && l.Config.PassthroughFor(host) != "" || !l.Secure.Serves(r, host))
}
