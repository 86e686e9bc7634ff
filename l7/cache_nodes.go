package l7

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/l7/internal/balance"
)

// With cache.share, the nodes of a cluster share one cache. The key of a response selects
// its owner among the nodes. Another node that misses requests the response from the owner,
// and only the owner from the backend:
//
//	client ── cacheReader ◀── cacheFetch ══ TLS ══ cacheReader ◀── cacheFetch ── backend
//	          the node that the client uses       the owner
//
// cache_owner.go has the side of the requesting node, cache_owner_serve.go that of the owner.
// An owner requests nothing from other nodes, so no request can circle. If the owner cannot
// respond soon, the requesting node fetches the response itself.

// cacheNodes are the nodes that share the cache, or limits (limits_nodes.go). It never changes.
type cacheNodes struct {
	sharing state.CacheSharing
	nodes   []*cacheNode
	peers   []*cacheNode // the other nodes, also those that own nothing; they get invalidations
	owners  *balance.Rendezvous
	tls     *nodeTLS
	former  []formerNodes // before the last changes, the latest first
}

// cacheNode is a node that owns a share of the responses and of the limited clients.
type cacheNode struct {
	name    string
	backend *builtBackend // nil: this node
	late    atomic.Int32  // batches of limited requests in a row without an answer

	unconfirmed atomic.Int32  // messages with invalidations in a row that failed
	until       time.Duration // loop time until which a former member gets invalidations; 0: it is a member
}

// cacheOwners returns the nodes that share the cache; nil: this node has its own.
func (p *Proxy) cacheOwners() *cacheNodes {
	if v := p.view.Load(); v == nil || !v.config.Cache.Share {
		return nil
	}
	return p.cacheNodes.Load()
}

// ownerOf returns the owner of a key; nil: there is none.
func (c *cacheNodes) ownerOf(key []byte) *cacheNode {
	if i := c.owners.Pick(balance.Hash(key)); i >= 0 {
		return c.nodes[i]
	}
	return nil
}

// endpoints returns the other nodes, with those that count requests since a change.
func (c *cacheNodes) endpoints() (all []*endpoint) {
	if c == nil {
		return nil
	}
	groups := [][]*cacheNode{c.peers}
	for _, f := range c.former {
		groups = append(groups, f.nodes)
	}
	for _, n := range slices.Concat(groups...) {
		if n.backend != nil {
			all = append(all, n.backend.endpoint)
		}
	}
	return all
}

// nodesName is the name of the listener for other nodes, and of the pool that they are, in
// metrics. It can't be the name of a listener or pool in a configuration.
const nodesName = "(cache)"

// nodesPool has the limits for connections to another node.
var nodesPool = config.Pool{Name: nodesName, Protocol: config.HTTP2, Connections: config.PoolLimits{
	PerBackend: 64, Requests: 1024, IdleTimeout: 4 * time.Minute, MaxAge: time.Hour, ConnectTimeout: 2 * time.Second,
}}

// shareCache follows a change of the nodes or of the configuration. The caller holds mu.
func (p *Proxy) shareCache() {
	s := p.state.Cache
	if p.snapshot == nil || s != nil && p.snapshot.listeners[nodesName] == nil {
		s = nil // the configuration shares nothing with other nodes, or there is none yet
	}
	old := p.cacheNodes.Load()
	if s == nil && old == nil || s != nil && old != nil && reflect.DeepEqual(old.sharing, *s) {
		p.listenForNodes(s) // it may have failed before
		return
	}
	nodes, err := p.newCacheNodes(s)
	if err != nil {
		p.log.Error("the node shares neither cache nor limits", "err", err)
	}
	if nodes != nil {
		now := p.threads[0].loop.Clock()
		nodes.former = nodes.formerNodes(old, now)
		nodes.keepFormerPeers(old, now)
	}
	p.cacheNodes.Store(nodes)
	p.onEachThread((*thread).leaveFormerOwners)
	if p.snapshot != nil {
		p.retireEndpoints()
	}
	p.listenForNodes(s)
}

func (p *Proxy) newCacheNodes(s *state.CacheSharing) (*cacheNodes, error) {
	if s == nil {
		return nil, nil
	}
	secure, err := newNodeTLS(s.Secrets)
	if err != nil {
		return nil, err
	}
	c := &cacheNodes{sharing: *s, tls: secure}
	pool := &builtPool{Pool: Pool{Config: &nodesPool}, budget: new(retryBudget)}
	var candidates []balance.Candidate
	for i, n := range slices.Concat(s.Nodes, s.Others) {
		node := &cacheNode{name: n.Name}
		if n.Name != s.Self {
			if node.backend, err = p.nodeBackend(pool, n, secure); err != nil {
				return nil, err
			}
			c.peers = append(c.peers, node)
		}
		if i < len(s.Nodes) {
			c.nodes = append(c.nodes, node)
			candidates = append(candidates, balance.Candidate{Name: n.Name, Weight: n.Weight})
		}
	}
	c.owners = balance.NewRendezvous(candidates)
	return c, nil
}

// nodeBackend returns another node as a backend. Its connections survive changes of the
// other nodes.
func (p *Proxy) nodeBackend(pool *builtPool, n state.CacheNode, secure *nodeTLS) (*builtBackend, error) {
	key := endpointKey{address: n.Address.String(), protocol: nodesPool.Protocol, secrets: secure.digest, node: n.Name}
	e := p.endpoints[key]
	if e == nil {
		var err error
		if e, err = newEndpoint(key, len(p.threads)); err != nil {
			return nil, err
		}
		e.secure = &clientTLS{secure.client}
		p.endpoints[key] = e
	}
	return pool.add(&config.Backend{Address: key.address, Weight: n.Weight}, e, new(load)), nil
}

// newNodesListener returns the listener for other nodes. Clients can't use it, because it
// requires a certificate that is derived from the key of the cluster.
func (p *Proxy) newNodesListener(bind netip.AddrPort) *listener {
	return &listener{forNodes: true, secure: p.nodesTLS(), config: &config.Listener{
		Name: nodesName, Bind: bind, Protocol: config.ListenHTTPS, Connections: maxNodeConnections,
		EarlyHints: config.EarlyHintsAll, HalfClose: config.HalfCloseServe,
	}}
}

// maxNodeConnections is how many connections of other nodes the workers of a node accept.
const maxNodeConnections = 4096

// nodeSockets are the listening sockets for other nodes. Proxy.mu guards them.
type nodeSockets struct {
	bind netip.AddrPort // invalid: there are none
	fds  []int
	err  string // of the last attempt
}

// listenForNodes opens or closes the sockets for other nodes, one for each thread. Unlike
// those for clients, the worker opens them itself: if a connection is lost with a worker,
// the requesting node fetches the response from the backend. The caller holds mu.
func (p *Proxy) listenForNodes(s *state.CacheSharing) {
	var bind netip.AddrPort
	if s != nil && p.cacheNodes.Load() != nil && !p.drainStarted.Load() {
		bind = s.Bind
	}
	now := &p.nodeSockets
	if now.bind == bind {
		return
	}
	for _, fd := range now.fds {
		p.StopAccept(nodesName, fd)
	}
	*now = nodeSockets{err: now.err}
	if !bind.IsValid() {
		return
	}
	fds, err := listenShared(bind, len(p.threads))
	if err != nil {
		if now.err != err.Error() {
			p.log.Error("other nodes can't use the cache and the limits of this worker", "err", err)
		}
		now.err = err.Error()
		return
	}
	*now = nodeSockets{bind: bind, fds: fds}
	for i, fd := range fds {
		t := p.threads[i]
		t.loop.Post(func() {
			if t.draining {
				unix.Close(fd)
			} else if err := t.listen(nodesName, fd); err != nil {
				p.log.Error("cannot accept", "listener", nodesName, "err", err)
			}
		})
	}
}

// listenShared opens n sockets at an address, which those of other processes may share.
func listenShared(bind netip.AddrPort, n int) (fds []int, err error) {
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		if failed := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) }); failed != nil {
			return failed
		}
		return err
	}}
	config.SetMultipathTCP(false)
	for range n {
		fd := -1
		if fd, err = listenOnce(&config, bind); err != nil {
			break
		}
		fds = append(fds, fd)
	}
	if err != nil {
		for _, fd := range fds {
			unix.Close(fd)
		}
		return nil, fmt.Errorf("listen for other nodes: %w", err)
	}
	return fds, nil
}

func listenOnce(c *net.ListenConfig, bind netip.AddrPort) (fd int, err error) {
	l, err := c.Listen(context.Background(), "tcp", bind.String())
	if err != nil {
		return -1, err
	}
	defer l.Close()
	raw, err := l.(*net.TCPListener).SyscallConn()
	if err != nil {
		return -1, err
	}
	failed := raw.Control(func(s uintptr) { fd, err = unix.FcntlInt(s, unix.F_DUPFD_CLOEXEC, 0) })
	if failed != nil {
		return -1, failed
	}
	return fd, err
}

// keySpace returns the part of a cache's keys that is the same for all URLs.
func (c *routeCache) keySpace(p *builtPool) string { return p.Name() + "\x00" + c.shape }

// rulesVersion rises if a release stores fewer responses than the previous one, or makes other keys.
// Then it uses no response that a worker, a disk or a node has from the previous release.
const rulesVersion = 2

// rulesOf returns the digest of the settings that decide whether a response is stored, and how long.
func rulesOf(s *CacheSettings) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %d %t %d %d %d", rulesVersion, s.TTL, s.Heuristic, s.StaleRevalidate, s.StaleError, s.MaxObject))
	return hex.EncodeToString(sum[:8])
}

// nodeRouteKey selects the route for the request of another node. Routes with the same keys can have
// different rules: with the ttl of a route for images, an owner would store the pages of users.
type nodeRouteKey struct{ space, rules string }

// nodeRoutes returns the caches for requests of other nodes.
func nodeRoutes(routes []*builtRoute) map[nodeRouteKey]nodeRoute {
	all := map[nodeRouteKey]nodeRoute{}
	for _, r := range routes {
		if r.cache == nil {
			continue
		}
		c := r.cache
		own := *r
		own.chain = noChain
		own.cache = &routeCache{settings: c.settings, policy: c.policy, partial: c.partial, store: c.store, limit: c.limit, shape: c.shape, inner: c.inner, forNodes: true}
		for _, s := range r.splits {
			key := nodeRouteKey{c.keySpace(s.pool), c.rules}
			if _, known := all[key]; !known {
				all[key] = nodeRoute{&own, s.pool}
			}
		}
	}
	return all
}

// nodeRoute is a route whose cache serves other nodes, and the pool of the response.
type nodeRoute struct {
	route *builtRoute
	pool  *builtPool
}

// clusterSecret returns the secret by which all nodes hash the keys of limits, or nil without other nodes.
func (p *Proxy) clusterSecret() *[32]byte {
	if n := p.cacheNodes.Load(); n != nil {
		return &n.tls.limits
	}
	return nil
}
