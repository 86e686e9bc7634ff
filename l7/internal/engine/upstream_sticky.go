package engine

import (
	"strings"

	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
)

// sessionBackend returns the backend of the client's session, or nil if it has none, or the
// balancer must select another one. A second attempt uses the same backend only if the first
// one failed because an idle connection ended.
func (x *Exchange) sessionBackend() *Backend {
	c := &x.View.PoolViews[x.Pool().Index]
	if c.Sticky == nil || !x.keepsAffinity() {
		return nil
	}
	b := c.Sticky.Find(c.Sticky.Cookie(x.Session.Request))
	at, continues := c.Sessions[b]
	if !continues || b.Load.drained.Load() || b.Endpoint.Reachability.IsAvoided() {
		return nil
	}
	if at >= 0 && x.Session.Attempt == 1 {
		x.history.tried = append(x.history.tried, at)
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
	first := MaxStickyPools
	for _, s := range x.View.splitsOf(r) {
		c := &x.View.PoolViews[s.Pool.Index]
		isStable := r.Config.Promote != nil && r.Config.Promote.Stable == s.Pool.Name()
		if c.Sticky == nil || s.Weight == 0 && !isStable {
			continue
		}
		at := 0
		for token := range strings.SplitSeq(c.Sticky.Cookie(x.Session.Request), ".") {
			_, continues := c.Sessions[c.Sticky.Find(token)]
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
	if field := x.View.PoolViews[p.Index].Sticky.SetCookie(&x.Session, b, x.View.hasSession); field != "" {
		res.Header.Add("Set-Cookie", field)
		x.private = true
	}
}

// hasSession reports whether a token belongs to a pool with this cookie.
func (v *View) hasSession(cookie, token string) bool {
	for i := range v.PoolViews {
		if s := v.PoolViews[i].Sticky; s != nil && s.Has(cookie, token) {
			return true
		}
	}
	return false
}
