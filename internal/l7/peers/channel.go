package peers

import (
	"crypto/tls"
	"errors"
	"net/netip"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/l7"
)

// Channel connects a worker with the other nodes of its cluster. Its methods may be called concurrently, except for
// those with a Thread parameter.
type Channel struct {
	engine   *engine.Engine
	handlers map[string]Handler // by method
	current  atomic.Pointer[Set]
}

// Handler responds to a request from another node. Its second argument is the value of the request's cirque-cache
// header; see Field.
type Handler func(x *engine.Exchange, text string)

// New returns a channel without nodes. Call it before the engine runs.
func New(en *engine.Engine) *Channel {
	c := &Channel{engine: en, handlers: map[string]Handler{}}
	for _, t := range en.Threads {
		t.OnSweep(func() { c.prewarm(t) })
	}
	return c
}

// Handle registers the handler for a method. Call it before the engine runs.
func (c *Channel) Handle(method string, h Handler) { c.handlers[method] = h }

// Nodes returns the cluster's current nodes. It returns nil if this node shares nothing with them (no cache, no
// limits).
func (c *Channel) Nodes() *Set { return c.current.Load() }

// KeySecret returns the secret with which limits hash their keys. The whole cluster uses the same secret, so all nodes
// compute the same hashes. KeySecret returns nil if this node shares nothing with other nodes.
func (c *Channel) KeySecret() *[32]byte {
	if s := c.Nodes(); s != nil {
		return &s.tls.limits
	}
	return nil
}

// Update replaces the current nodes with those in s, which may be nil, and reports whether they have changed. After an
// error, sharing with other nodes is off. Calls must not overlap with each other or with changes to the engine.
func (c *Channel) Update(s *state.CacheSharing) (changed bool, err error) {
	old := c.Nodes()
	if s == nil && old == nil || s != nil && old != nil && reflect.DeepEqual(old.sharing, *s) {
		return false, nil
	}
	var nodes *Set
	if s != nil {
		nodes, err = newSet(c.engine, s)
	}
	if nodes != nil {
		now := c.engine.Threads[0].Loop.Clock()
		nodes.Former = nodes.formerNodes(old, now)
		nodes.keepDeliveries(old)
		nodes.keepFormerPeers(old, now)
	}
	c.current.Store(nodes)
	c.engine.KeepPeerBackends(nodes.backends())
	return true, err
}

// NewListener returns the listener for other nodes. Clients can't use it, because it requires a certificate that is
// derived from the key of the cluster.
func (c *Channel) NewListener(bind netip.AddrPort) *engine.Listener {
	secure := certs.Fixed(&tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		if s := c.Nodes(); s != nil {
			return s.tls.server, nil
		}
		return nil, errors.New("this node shares nothing with others")
	}})
	return &engine.Listener{Serve: c.serve, Secure: secure, Config: &config.Listener{
		Name: engine.PeerListener, Bind: bind, Protocol: config.ListenHTTPS, Connections: maxNodeConnections,
		EarlyHints: config.EarlyHintsAll, HalfClose: config.HalfCloseServe,
	}}
}

// serve passes a request of another node to its handler. After a failure the engine refuses the stream.
func (c *Channel) serve(x *engine.Exchange) {
	req := x.Session.Request
	h := c.handlers[req.Method]
	if h == nil { // unknown method: the other node runs a different version
		x.Fail(&l7.Error{Status: 503, Reason: lb.NotImplemented})
		return
	}
	x.Assign(nodeCallRoute, nil)
	h(x, req.Header.Get(Field))
}

// maxPrewarmedNodes is the largest cluster in which each thread connects to the other nodes in advance. In larger
// clusters, connections are opened on demand.
const maxPrewarmedNodes = 32

// prewarm keeps a connection open to each node that owns keys. A request waits only milliseconds for another node,
// which leaves little time to connect first.
func (c *Channel) prewarm(t *engine.Thread) {
	s := c.Nodes()
	if s == nil || len(s.Nodes) > maxPrewarmedNodes || t.Draining {
		return
	}
	for _, n := range s.Nodes {
		if n.Backend != nil {
			t.PrewarmH2(n.Backend.Endpoint, &nodesPool.Connections)
		}
	}
}

// maxNodeConnections is how many connections of other nodes the workers of a node accept.
const maxNodeConnections = 4096

// nodesPool sets the limits for connections to another node.
var nodesPool = config.Pool{Name: engine.PeerListener, Protocol: config.HTTP2, Connections: config.PoolLimits{
	PerBackend: 64, Requests: 1024, IdleTimeout: 4 * time.Minute, MaxAge: time.Hour, ConnectTimeout: 2 * time.Second,
}}
