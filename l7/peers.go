package l7

import (
	"crypto/tls"
	"errors"
	"net/netip"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/state"
)

// peerChannel connects a worker with the other nodes of its cluster. Its methods may be called concurrently, except
// where they take a thread.
type peerChannel struct {
	engine   *engine
	handlers map[string]peerHandler // by method
	current  atomic.Pointer[peerSet]
}

// peerHandler responds to a request of another node. text is the value of its nodeField.
type peerHandler func(x *exchange, text string)

// newPeerChannel returns a channel without nodes. Call it before the engine runs.
func newPeerChannel(en *engine) *peerChannel {
	c := &peerChannel{engine: en, handlers: map[string]peerHandler{}}
	for _, t := range en.threads {
		t.onSweep(func() { c.prewarm(t) })
	}
	return c
}

// handle registers the handler for a method. Call it before the engine runs.
func (c *peerChannel) handle(method string, h peerHandler) { c.handlers[method] = h }

// nodes returns the current nodes, or nil if this node shares nothing.
func (c *peerChannel) nodes() *peerSet { return c.current.Load() }

// keySecret returns the secret by which all nodes hash keys alike, or nil if this node shares nothing.
func (c *peerChannel) keySecret() *[32]byte {
	if s := c.nodes(); s != nil {
		return &s.tls.limits
	}
	return nil
}

// update replaces the nodes by those of s, which may be nil, and reports whether they have changed. After an error the
// node shares nothing. Calls must not overlap with each other or with changes of the engine.
func (c *peerChannel) update(s *state.CacheSharing) (changed bool, err error) {
	old := c.nodes()
	if s == nil && old == nil || s != nil && old != nil && reflect.DeepEqual(old.sharing, *s) {
		return false, nil
	}
	var nodes *peerSet
	if s != nil {
		nodes, err = newPeerSet(c.engine, s)
	}
	if nodes != nil {
		now := c.engine.threads[0].loop.Clock()
		nodes.former = nodes.formerNodes(old, now)
		nodes.keepFormerPeers(old, now)
	}
	c.current.Store(nodes)
	c.engine.keepPeerBackends(nodes.backends())
	return true, err
}

// newListener returns the listener for other nodes. Clients can't use it, because it requires a certificate that is
// derived from the key of the cluster.
func (c *peerChannel) newListener(bind netip.AddrPort) *listener {
	secure := fixedServerTLS(&tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		if s := c.nodes(); s != nil {
			return s.tls.server, nil
		}
		return nil, errors.New("this node shares nothing with others")
	}})
	return &listener{serve: c.serve, secure: secure, config: &config.Listener{
		Name: peerListener, Bind: bind, Protocol: config.ListenHTTPS, Connections: maxNodeConnections,
		EarlyHints: config.EarlyHintsAll, HalfClose: config.HalfCloseServe,
	}}
}

// serve passes a request of another node to its handler. After a failure the engine refuses the stream.
func (c *peerChannel) serve(x *exchange) {
	req := x.session.Request
	h := c.handlers[req.Method]
	if h == nil { // the nodes have different versions
		x.fail(&Error{Status: 503, Reason: lb.NotImplemented})
		return
	}
	x.assign(nodeCallRoute, nil)
	h(x, req.Header.Get(nodeField))
}

// maxPrewarmedNodes bounds the connections that each thread keeps open. In larger clusters requests open them.
const maxPrewarmedNodes = 32

// prewarm keeps a connection to each owner, because requests wait only milliseconds for one.
func (c *peerChannel) prewarm(t *thread) {
	s := c.nodes()
	if s == nil || len(s.nodes) > maxPrewarmedNodes || t.draining {
		return
	}
	for _, n := range s.nodes {
		if n.backend != nil {
			t.prewarmH2(n.backend.endpoint, &nodesPool.Connections)
		}
	}
}

// maxNodeConnections is how many connections of other nodes the workers of a node accept.
const maxNodeConnections = 4096

// nodesPool has the limits for connections to another node.
var nodesPool = config.Pool{Name: peerListener, Protocol: config.HTTP2, Connections: config.PoolLimits{
	PerBackend: 64, Requests: 1024, IdleTimeout: 4 * time.Minute, MaxAge: time.Hour, ConnectTimeout: 2 * time.Second,
}}
