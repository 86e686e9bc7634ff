package l7

import (
	"math"
	"slices"
	"time"
)

// NTLM and Negotiate (RFC 4559) authenticate a connection: the backend serves all its later requests as
// the user. So a connection that has carried such credentials never returns to the pool. It is bound to
// the HTTP/1 connection of its client, and ends with it. Other requests have no connection of their own
// (HTTP/2, HTTP/3, mirrors, subrequests), so their backend connection ends with the response.
//
// If a bound connection ends first, the next request gets a 401, and the client signs in again.

// connectionUse selects the requests that may use a clientH1.
type connectionUse uint8

const (
	useShared connectionUse = iota
	useBound                // those of one client connection
	useOnce                 // only the current one
)

// boundConnection is the connection of a client to a pool. Both survive reloads.
type boundConnection struct {
	pool string
	conn *clientH1
}

// maxBound is how many bound connections a client connection has. A further one replaces the oldest.
const maxBound = 8

// connectionAuthenticated reports whether the backend may take the request for that of a user whom
// only the connection identifies: the request has NTLM or Negotiate credentials, or its client
// connection owns a bound connection.
func (x *exchange) connectionAuthenticated() bool {
	return hasConnectionCredentials(x.session.Request.Header) || len(x.boundConnections()) > 0
}

// connectionOwner is the part of a client connection to which backend connections are bound. The zero value has none.
type connectionOwner struct{ hasBound bool } // thread.bound has an entry for it

// boundConnections returns the open connections that the client connection owns.
func (x *exchange) boundConnections() []boundConnection { return x.thread.ownedBy(x.owner) }

func (t *thread) ownedBy(o *connectionOwner) []boundConnection {
	if o == nil || !o.hasBound {
		return nil
	}
	all := slices.DeleteFunc(t.bound[o], func(b boundConnection) bool { return b.conn.state == clientClosed })
	t.bound[o] = all
	return all
}

// ownsConnections reports whether a client connection has an open backend connection.
func (t *thread) ownsConnections(o *connectionOwner) bool { return len(t.ownedBy(o)) > 0 }

// closeBound closes the backend connections of a client connection that ends.
func (t *thread) closeBound(o *connectionOwner) {
	if !o.hasBound {
		return
	}
	for _, b := range t.ownedBy(o) {
		b.conn.close()
	}
	delete(t.bound, o)
	o.hasBound = false
}

// boundTo returns the idle connection that the client owns in a pool, or nil.
func (x *exchange) boundTo(p *builtPool) *clientH1 {
	for _, b := range x.boundConnections() {
		if b.pool == p.Name() && b.conn.state == clientIdle {
			return b.conn
		}
	}
	return nil
}

// boundPool returns the pool of a split in which the client has signed in, or nil.
func (x *exchange) boundPool() *builtPool {
	if len(x.boundConnections()) == 0 {
		return nil
	}
	for _, s := range x.view.splitsOf(x.route) {
		if s.weight > 0 && x.boundTo(s.pool) != nil {
			return s.pool
		}
	}
	return nil
}

// boundBackend returns the backend at which the client has signed in; nil: there is none, or it gets
// no requests any more.
func (x *exchange) boundBackend() *builtBackend {
	c := x.boundTo(x.pool())
	if c == nil {
		return nil
	}
	return x.pickMatching(func(b *builtBackend) bool { return b.endpoint == c.endpoint })
}

// takeBound attaches the client's own connection to b, and returns it; nil: it has no usable one.
func (x *exchange) takeBound(b *builtBackend) *clientH1 {
	c := x.boundTo(b.pool)
	if c == nil || c.endpoint != b.endpoint {
		return nil
	}
	if !c.surelyOpen(x.thread.loop.Now()) || c.endpoint.isStale(c.openedAt) || c.transport == &c.conn && !isSilent(c.conn.FD()) {
		c.close()
		return nil
	}
	x.thread.counts.reuses.Add(1)
	c.endLongLived()
	c.limits = &b.pool.Config.Connections
	c.attach(x)
	return c
}

// bind takes the connection out of the pool for good, before it carries credentials.
func (c *clientH1) bind() {
	o := c.x.owner
	if o == nil {
		c.use = useOnce
		return
	}
	c.use, c.maxAge = useBound, math.MaxInt64/2 // max_age could interrupt a sign-in
	if old := c.x.boundTo(c.x.pool()); old != nil {
		old.close()
	}
	if all := c.x.boundConnections(); len(all) == maxBound {
		all[0].conn.close()
	}
	c.thread.bound[o] = append(c.x.boundConnections(), boundConnection{c.x.pool().Name(), c})
	o.hasBound = true
}

// awaitOwner keeps a bound connection until the next request of its client. The loop reads from it
// meanwhile, because no other thread takes it.
func (c *clientH1) awaitOwner() {
	c.idleSince = c.thread.loop.Now()
	c.transport.Resume()
	c.beginLongLived()
}

// boundGrace is how long an idle bound connection stays while requests wait for its place. A sign-in
// needs less between its steps.
const boundGrace = time.Second

// sweepBound closes idle bound connections as endpoint.sweep closes the shared ones, and those that
// keep other clients from a full backend.
func (t *thread) sweepBound() {
	now := t.loop.Now()
	for _, all := range t.bound {
		for _, b := range all {
			c, e := b.conn, b.conn.endpoint
			if c.state != clientIdle {
				continue
			}
			blocks := !c.limits.DefaultPerBackend && e.queue.count.Load() > 0 && e.atLimit(c.limits) && now-c.idleSince > boundGrace
			if blocks || now > c.expiry() || e.retired.Load() || e.isStale(c.openedAt) {
				c.close()
			}
		}
	}
}
