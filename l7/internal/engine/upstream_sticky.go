package engine

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"strings"
	"time"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
)

// An application that keeps sessions in its memory needs all requests of a user at one backend. A cookie names that
// backend, so the nodes need no table of sessions.
//
// The cookie has a token for each pool that the client uses, the newest first, and the minute in which it was sent:
// "TOKEN.TOKEN.MINUTE". A token is an HMAC of the backend's address with a key that all nodes have. So every node
// finds the backend, and clients do not learn its address. Pools that share backends share the tokens.

// MaxStickyPools is the maximum number of tokens in a cookie.
const MaxStickyPools = 8

const (
	tokenLength = 16 // characters
	maxCookie   = MaxStickyPools*(tokenLength+1) + 12
)

// StickySessions finds the backends of a pool by the tokens in cookies. It never changes.
type StickySessions struct {
	config   *config.Sticky
	key      []byte
	backends map[string]*Backend // by token
	tokens   map[*Backend]string
}

// NewStickySessions computes the tokens of a pool. Without a key, there are none: the caller only tests a configuration.
func NewStickySessions(c *config.Sticky, key []byte, backends []*Backend) *StickySessions {
	s := &StickySessions{c, key, make(map[string]*Backend, len(backends)), make(map[*Backend]string, len(backends))}
	if key == nil {
		return s
	}
	h := hmac.New(sha256.New, key)
	for _, b := range backends {
		h.Reset()
		h.Write([]byte(b.Address()))
		token := base64.RawURLEncoding.EncodeToString(h.Sum(nil))[:tokenLength]
		s.backends[token], s.tokens[b] = b, token
	}
	return s
}

// HasKey reports whether the tokens are those of this key.
func (s *StickySessions) HasKey(key []byte) bool { return bytes.Equal(s.key, key) }

// Has reports whether a token in a cookie with this name belongs to the pool.
func (s *StickySessions) Has(cookie, token string) bool {
	_, found := s.backends[token]
	return found && s.config.Cookie == cookie
}

// Cookie returns the client's cookie, or "". No proxy of this cluster sends longer ones.
func (s *StickySessions) Cookie(r *l7.Request) string {
	value := httpfield.FirstCookie(r.Header, s.config.Cookie)
	if len(value) > maxCookie {
		return ""
	}
	return value
}

// Find returns the backend of the first token that belongs to the pool, or nil.
func (s *StickySessions) Find(cookie string) *Backend {
	for token := range strings.SplitSeq(cookie, ".") {
		if b, found := s.backends[token]; found {
			return b
		}
	}
	return nil
}

// SetCookie returns the Set-Cookie field for a session on b, or "" if the client needs none. It keeps the tokens
// that inUse reports for other pools with the same cookie.
func (s *StickySessions) SetCookie(session *l7.Session, b *Backend, inUse func(cookie, token string) bool) string {
	had, now := s.Cookie(session.Request), time.Now()
	if s.Find(had) == b && !httpmsg.SessionCookieIsDue(s.config, had, now) {
		return ""
	}
	value, kept := s.tokens[b], 1
	for token := range strings.SplitSeq(had, ".") {
		if _, own := s.backends[token]; kept < MaxStickyPools && !own && inUse(s.config.Cookie, token) {
			value += "." + token
			kept++
		}
	}
	return httpmsg.SessionCookie(s.config, value, session.Scheme(), now)
}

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
