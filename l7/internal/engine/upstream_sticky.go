package engine

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
)

// The cookie of sticky sessions has a token for each pool that the client uses, the newest
// first, and the minute in which it was sent: "TOKEN.TOKEN.MINUTE". A token is an HMAC of
// the backend's address with a key that all nodes have. So every node finds the backend, and
// clients do not learn its address. Pools that share backends share the tokens.

const (
	sessionToken     = 16 // length of a token, in characters
	maxSessionPools  = 8  // tokens in a cookie
	maxSessionCookie = maxSessionPools*(sessionToken+1) + 12
)

// stickySessions finds the backends of a pool by the tokens in cookies. It never changes.
type stickySessions struct {
	config   *config.Sticky
	key      []byte
	backends map[string]*Backend // by token
	tokens   map[*Backend]string
}

// stickySessions returns nil if the pool has no sticky sessions. It reuses the result in the
// old view if the pool and the key are the same.
func (p *Pool) stickySessions(o *RuntimeState) *stickySessions {
	if p.Config.Sticky == nil {
		return nil
	}
	if o.Old != nil && o.Old.has(p) {
		if old := o.Old.PoolViews[p.Index].sticky; bytes.Equal(old.key, o.State.SessionKey) {
			return old
		}
	}
	s := &stickySessions{p.Config.Sticky, o.State.SessionKey, make(map[string]*Backend, len(p.Members)), make(map[*Backend]string, len(p.Members))}
	if o.State.SessionKey == nil { // the view only tests the configuration
		return s
	}
	h := hmac.New(sha256.New, o.State.SessionKey)
	for _, b := range p.Members {
		h.Reset()
		h.Write([]byte(b.Address()))
		token := base64.RawURLEncoding.EncodeToString(h.Sum(nil))[:sessionToken]
		s.backends[token], s.tokens[b] = b, token
	}
	return s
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
		if o.State.Health[b.ID()] != lb.Down && o.ejected[b.ID()] == nil && !endsSessions(o.State.Admin[b.ID()]) {
			all[b] = -1
		}
	}
	for i, b := range c.Backends {
		all[b] = i
	}
	return all
}

// endsSessions reports whether an override also ends the sticky sessions of its backend. A
// weight of 0 keeps only new sessions away.
func endsSessions(a state.Admin) bool { return a.Disable || a.Drain && !a.KeepSessions }

// sessionBackend returns the backend of the client's session, or nil if it has none, or the
// balancer must select another one. A second attempt uses the same backend only if the first
// one failed because an idle connection ended.
func (x *Exchange) sessionBackend() *Backend {
	c := &x.View.PoolViews[x.Pool().Index]
	if c.sticky == nil || !x.keepsAffinity() {
		return nil
	}
	b := c.sticky.find(c.sticky.cookie(x))
	at, continues := c.sessions[b]
	if !continues || b.Load.drained.Load() || b.Endpoint.Reachability.IsAvoided() {
		return nil
	}
	if at >= 0 && x.Session.Attempt == 1 {
		x.triedCandidates = append(x.triedCandidates, at)
	}
	return b
}

// cookie returns the client's cookie, or "". No proxy of this cluster sends longer ones.
func (s *stickySessions) cookie(x *Exchange) string {
	value := httpmsg.Cookie(x.Session.Request.Header, s.config.Cookie)
	if len(value) > maxSessionCookie {
		return ""
	}
	return value
}

// find returns the backend of the first token that belongs to the pool, or nil.
func (s *stickySessions) find(cookie string) *Backend {
	for token := range strings.SplitSeq(cookie, ".") {
		if b := s.backends[token]; b != nil {
			return b
		}
	}
	return nil
}

// sessionPool returns the pool of a split in which the client has a session, or nil. A
// pool with weight 0 gets no requests, but the promotion of a canary ends no session.
func (x *Exchange) sessionPool(r *Route) *Pool {
	if len(r.Splits) < 2 {
		return nil
	}
	var newest *Pool
	first := maxSessionPools
	for _, s := range x.View.splitsOf(r) {
		c := &x.View.PoolViews[s.Pool.Index]
		isStable := r.Config.Promote != nil && r.Config.Promote.Stable == s.Pool.Name()
		if c.sticky == nil || s.Weight == 0 && !isStable {
			continue
		}
		at := 0
		for token := range strings.SplitSeq(c.sticky.cookie(x), ".") {
			_, continues := c.sessions[c.sticky.backends[token]]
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
	sticky := x.View.PoolViews[p.Index].sticky
	had := sticky.cookie(x)
	if sticky.find(had) != b || httpmsg.SessionCookieIsDue(sticky.config, had, time.Now()) {
		res.Header.Add("Set-Cookie", x.sessionCookie(sticky, b, had))
		x.private = true
	}
}

// sessionCookie returns the Set-Cookie field for a session on b. It keeps the tokens of other
// pools with the same cookie.
func (x *Exchange) sessionCookie(s *stickySessions, b *Backend, had string) string {
	value := s.tokens[b]
	kept := 1
	for token := range strings.SplitSeq(had, ".") {
		if kept < maxSessionPools && s.backends[token] == nil && x.View.hasSession(s.config.Cookie, token) {
			value += "." + token
			kept++
		}
	}
	return httpmsg.SessionCookie(s.config, value, x.Session.Scheme(), time.Now())
}

// hasSessions reports whether a pool has sticky sessions.
func (s *Snapshot) hasSessions(pool string) bool {
	p := s.ByName[pool]
	return p != nil && p.Config.Sticky != nil
}

// hasSession reports whether a token belongs to a pool with this cookie.
func (v *View) hasSession(cookie, token string) bool {
	for i := range v.PoolViews {
		if s := v.PoolViews[i].sticky; s != nil && s.config.Cookie == cookie && s.backends[token] != nil {
			return true
		}
	}
	return false
}
