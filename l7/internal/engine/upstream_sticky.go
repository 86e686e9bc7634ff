package engine

import (
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
	"github.com/cirque-lb/lb/l7/internal/sticky"
)

type stickySessions = sticky.Sessions[*Backend]

// stickySessions returns nil if the pool has no sticky sessions. It reuses the result in the
// old view if the pool and the key are the same.
func (p *Pool) stickySessions(o *RuntimeState) *stickySessions {
	if p.Config.Sticky == nil {
		return nil
	}
	if o.Old != nil && o.Old.has(p) {
		if old := o.Old.PoolViews[p.Index].sticky; old.HasKey(o.State.SessionKey) {
			return old
		}
	}
	return sticky.New(p.Config.Sticky, o.State.SessionKey, p.Members)
}

// sessionBackends returns the backends of a pool with sticky sessions that may continue them,
// with their indices in candidates. The index is -1 for a backend that gets no new sessions:
// a backup, or one that an operator drains.
func (c *poolView) sessionBackends(p *Pool, o *RuntimeState) map[*Backend]int {
	if p.Config.Sticky == nil {
		return nil
	}
	all := make(map[*Backend]int, len(p.Members))
	for _, b := range p.Members {
		if o.State.Health[b.ID()] != lb.Down && o.ejected[b.ID()] == nil && !o.State.Admin[b.ID()].EndsSessions() {
			all[b] = -1
		}
	}
	for i, b := range c.Backends {
		all[b] = i
	}
	return all
}

// sessionBackend returns the backend of the client's session, or nil if it has none, or the
// balancer must select another one. A second attempt uses the same backend only if the first
// one failed because an idle connection ended.
func (x *Exchange) sessionBackend() *Backend {
	c := &x.View.PoolViews[x.Pool().Index]
	if c.sticky == nil || !x.keepsAffinity() {
		return nil
	}
	b := c.sticky.Find(c.sticky.Cookie(x.Session.Request))
	at, continues := c.sessions[b]
	if !continues || b.Load.drained.Load() || b.Endpoint.Reachability.IsAvoided() {
		return nil
	}
	if at >= 0 && x.Session.Attempt == 1 {
		x.triedCandidates = append(x.triedCandidates, at)
	}
	return b
}

// sessionPool returns the pool of a split in which the client has a session, or nil. A
// pool with weight 0 gets no requests, but the promotion of a canary ends no session.
func (x *Exchange) sessionPool(r *Route) *Pool {
	if len(r.Splits) < 2 {
		return nil
	}
	var newest *Pool
	first := sticky.MaxPools
	for _, s := range x.View.splitsOf(r) {
		c := &x.View.PoolViews[s.Pool.Index]
		isStable := r.Config.Promote != nil && r.Config.Promote.Stable == s.Pool.Name()
		if c.sticky == nil || s.Weight == 0 && !isStable {
			continue
		}
		at := 0
		for token := range strings.SplitSeq(c.sticky.Cookie(x.Session.Request), ".") {
			_, continues := c.sessions[c.sticky.Find(token)]
			if continues && at < first {
				newest, first = s.Pool, at
			}
			if at++; at >= first {
				break
			}
		}
	}
	return newest
}

// setSessionCookie adds the cookie to the response of a backend, unless the client has it.
// Caches may send a response to other clients, so those that allow it get no cookie, and a response
// with the cookie is private.
func (x *Exchange) setSessionCookie(res *l7.Response) {
	p, b := x.Pool(), x.Backend
	if b == nil && x.Responder != nil {
		b = x.Responder.Source()
	}
	if b == nil || p == nil || b.Pool != p || p.Config.Sticky == nil {
		return
	}
	if x.kind == KindFetch || httpmsg.IsShareable(res.Header) {
		return
	}
	if field := x.View.PoolViews[p.Index].sticky.SetCookie(&x.Session, b, x.View.hasSession); field != "" {
		res.Header.Add("Set-Cookie", field)
		x.private = true
	}
}

// hasSession reports whether a token belongs to a pool with this cookie.
func (v *View) hasSession(cookie, token string) bool {
	for i := range v.PoolViews {
		if s := v.PoolViews[i].sticky; s != nil && s.Has(cookie, token) {
			return true
		}
	}
	return false
}
