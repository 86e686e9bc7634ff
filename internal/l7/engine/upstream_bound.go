package engine

import (
	"errors"
	"math"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/l7"
)

// NTLM and Negotiate (RFC 4559) authenticate a connection: the backend attributes all later requests on that connection
// to the same user. So a backend connection that has carried such credentials never returns to the pool.
//
// For an HTTP/1 client, the backend connection is bound to the client's connection, and closes with it. If the backend
// connection closes first, the next request gets a 401 and the client authenticates again.
//
// HTTP/2 and HTTP/3 requests, mirrors and subrequests do not own a client connection that could be used for binding.
// Their backend connection simply closes after the response.

// connectionUse selects the requests that may use a ClientH1.
type connectionUse uint8

const (
	useShared connectionUse = iota
	useBound                // only requests from one client connection
	useOnce                 // only the current request
)

// boundConnection is a backend connection that is reserved for one client connection. Its pool is identified by name,
// so that the binding survives reloads.
type boundConnection struct {
	pool string
	conn *ClientH1
}

// maxBound is how many backend connections can be bound to one client connection. Beyond that, the oldest is closed.
const maxBound = 8

// ConnectionAuthenticated reports whether the backend may attribute the request to a user on the strength of the
// connection alone. That is the case if the request has NTLM or Negotiate credentials, or if its client connection owns
// a bound connection.
func (x *Exchange) ConnectionAuthenticated() bool {
	return httpmsg.HasConnectionCredentials(x.Session.Request.Header) || len(x.boundConnections()) > 0
}

// ConnectionOwner represents a client connection to which backend connections can be bound. The zero value owns none.
type ConnectionOwner struct{ HasBound bool } // HasBound is set if Thread.bound has an entry for this owner

// boundConnections returns the open connections that the client connection owns.
func (x *Exchange) boundConnections() []boundConnection { return x.Thread.ownedBy(x.Owner) }

func (t *Thread) ownedBy(o *ConnectionOwner) []boundConnection {
	if o == nil || !o.HasBound {
		return nil
	}
	all := slices.DeleteFunc(t.bound[o], func(b boundConnection) bool { return b.conn.State == clientClosed })
	t.bound[o] = all
	return all
}

// OwnsConnections reports whether a client connection has an open backend connection.
func (t *Thread) OwnsConnections(o *ConnectionOwner) bool { return len(t.ownedBy(o)) > 0 }

// CloseBound closes the backend connections of a client connection that ends.
func (t *Thread) CloseBound(o *ConnectionOwner) {
	if !o.HasBound {
		return
	}
	for _, b := range t.ownedBy(o) {
		b.conn.Close()
	}
	delete(t.bound, o)
	o.HasBound = false
}

// boundTo returns the idle connection that the client owns in a pool, or nil.
func (x *Exchange) boundTo(p *Pool) *ClientH1 {
	for _, b := range x.boundConnections() {
		if b.pool == p.Name && b.conn.State == ClientIdle {
			return b.conn
		}
	}
	return nil
}

// boundPool returns the pool in the route's split where the client has authenticated, or nil.
func (x *Exchange) boundPool(v *View, r *Route) *Pool {
	if len(x.boundConnections()) == 0 {
		return nil
	}
	for _, s := range v.splitsOf(r) {
		if s.weight > 0 && x.boundTo(s.Pool) != nil {
			return s.Pool
		}
	}
	return nil
}

// boundBackend returns the backend where the client has authenticated. It returns nil if there is none, or if that
// backend no longer takes requests.
func (x *Exchange) boundBackend() *Backend {
	c := x.boundTo(x.Pool())
	if c == nil {
		return nil
	}
	return x.pickMatching(func(b *Backend) bool { return b.Endpoint == c.Endpoint })
}

// takeBound attaches the client's bound connection to the exchange, provided that the connection leads to backend b. It
// returns that connection, or nil if there is no usable one.
func (x *Exchange) takeBound(b *Backend) *ClientH1 {
	c := x.boundTo(b.Pool)
	if c == nil || c.Endpoint != b.Endpoint || c.scope.serverName != b.Endpoint.serverNameOf(x.Session.Request) {
		return nil
	}
	if !c.surelyOpen(x.Thread.Loop.Now()) || c.Endpoint.isStale(c.OpenedAt) || c.Transport == &c.Conn && !IsSilent(c.Conn.FD()) {
		c.Close()
		return nil
	}
	x.Thread.Counts.Reuses.Add(1)
	c.endLongLived()
	c.Limits = &b.Pool.Config.Connections
	c.attach(x)
	return c
}

// bind takes the connection out of the pool for good, before credentials are sent on the connection.
func (c *ClientH1) bind() {
	o := c.exchange.Owner
	if o == nil {
		c.use = useOnce
		return
	}
	c.use, c.MaxAge = useBound, math.MaxInt64/2 // disable max_age, which could interrupt an authentication
	if old := c.exchange.boundTo(c.exchange.Pool()); old != nil {
		old.Close()
	}
	if all := c.exchange.boundConnections(); len(all) == maxBound {
		all[0].conn.Close()
	}
	c.Thread.bound[o] = append(c.exchange.boundConnections(), boundConnection{c.exchange.Pool().Name, c})
	o.HasBound = true
}

// awaitOwner keeps a bound connection until its client's next request. The loop keeps reading from a bound connection,
// unlike from a shared idle one, because no other thread can take the connection.
func (c *ClientH1) awaitOwner() {
	c.idleSince = c.Thread.Loop.Now()
	c.Transport.Resume()
	c.beginLongLived()
}

// boundGrace is how long a bound connection may stay idle while its backend is at the connection limit and other
// requests are waiting. The pause between two steps of an authentication is shorter than this.
const boundGrace = time.Second

// sweepBound closes expired idle bound connections, as Endpoint.sweep does for shared ones. It also closes idle bound
// connections that keep other clients waiting for a full backend.
func (t *Thread) sweepBound() {
	now := t.Loop.Now()
	for _, all := range t.bound {
		for _, b := range all {
			c, e := b.conn, b.conn.Endpoint
			if c.State != ClientIdle {
				continue
			}
			blocks := !c.Limits.DefaultPerBackend && e.Waiters() > 0 && e.atLimit(c.Limits) && now-c.idleSince > boundGrace
			if blocks || now > c.expiry() || e.Retired.Load() || e.isStale(c.OpenedAt) {
				c.Close()
			}
		}
	}
}

// The functions below keep the steps of an authentication by NTLM or Negotiate on one connection.

var (
	errNeedsHTTP1       = errors.New("multi-step authentication needs HTTP/1.1")
	errSharedConnection = errors.New("NTLM and Negotiate credentials need a connection of their own")
)

// requireHTTP1 ends an HTTP/2 or HTTP/3 request whose authentication needs a second step, and reports whether it did.
// The client then repeats the request over HTTP/1.1 (RFC 9113, section 7; RFC 9114, section 8.1).
func (x *Exchange) requireHTTP1(res *l7.Response) bool {
	if !httpfield.ContinuesAuthentication(res.Status, res.Header) || res.Version >= l7.HTTP20 ||
		!httpmsg.HasConnectionCredentials(x.Session.Request.Header) {
		return false
	}
	if !x.Downstream.RequireHTTP1() {
		return false
	}
	x.Finish(&l7.Error{Status: 505, Source: l7.FromClient, Reason: lb.VersionRejected, Err: errNeedsHTTP1})
	return true
}

// mayShareH2 reports whether a request with this head may share an HTTP/2 connection to e.
func (e *Endpoint) mayShareH2(h l7.Header) bool {
	return e.Key.node != "" || !httpmsg.HasConnectionCredentials(h)
}

// maxDelayedBytes bounds how many bytes after a delayed head are buffered.
const maxDelayedBytes = 64 << 10

// delayChallenge holds back an authentication challenge that arrives before the request has been completely sent, and
// reports whether the challenge was held back. Forwarding the challenge early would close both connections, and the
// authentication could never complete.
func (c *ClientH1) delayChallenge(rest []byte) bool {
	res := c.res
	if c.use != useBound || res.requestSent || res.delayed != nil || res.parser.Close ||
		!httpfield.ContinuesAuthentication(res.parser.Status, res.parser.Fields) {
		return false
	}
	c.State, res.delayed = clientDelayed, append([]byte{}, rest...)
	return true
}

// requestEnded notes that the whole request was written.
func (c *ClientH1) requestEnded() {
	c.res.requestSent = true
	if c.State == clientDelayed {
		c.Thread.Loop.Later(c)
	}
}

// RunLater implements loop.Runner: it delivers a delayed challenge.
func (c *ClientH1) RunLater() {
	if c.State == clientDelayed {
		c.State = clientHead
		c.receive(c.finishHead(c.res.delayed))
	}
}
