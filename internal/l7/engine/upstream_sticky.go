package engine

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/challenge"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

// An application that keeps sessions in its memory needs all requests of a user at one backend. A cookie names that
// backend, so the nodes need no table of sessions.
//
// The cookie holds a token for each pool that the client uses, newest first, and then the minute in which the cookie
// was sent: "TOKEN.TOKEN.MINUTE". A token is an HMAC of the backend's address with a key that all nodes have. So every
// node finds the backend, and clients do not learn the backend's address. Pools that share backends share the tokens.

// maxStickyPools is the maximum number of tokens in a cookie.
const maxStickyPools = 8

const (
	tokenLength   = 16 // characters
	tokenAlphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
	maxCookie     = maxStickyPools*(tokenLength+1) + 12
)

// stickySessions finds the backends of a pool by the tokens in cookies. A stickySessions is immutable.
type stickySessions struct {
	config   *config.Sticky
	key      []byte
	backends map[string]*Backend // by token
	tokens   map[*Backend]string
}

// newStickySessions computes a pool's tokens. If key is nil, it computes none, because the caller is only validating a
// configuration.
func newStickySessions(c *config.Sticky, key []byte, backends []*Backend) *stickySessions {
	s := &stickySessions{c, key, make(map[string]*Backend, len(backends)), make(map[*Backend]string, len(backends))}
	if key == nil {
		return s
	}
	h := hmac.New(sha256.New, key)
	for _, b := range backends {
		h.Reset()
		h.Write([]byte(b.Address))
		token := base64.RawURLEncoding.EncodeToString(h.Sum(nil))[:tokenLength]
		s.backends[token], s.tokens[b] = b, token
	}
	return s
}

// hasKey reports whether the tokens were computed with this key.
func (s *stickySessions) hasKey(key []byte) bool { return bytes.Equal(s.key, key) }

// cookie returns the client's cookie, or "". It ignores a value longer than any that this cluster sends.
func (s *stickySessions) cookie(r *l7.Request) string {
	value := httpfield.FirstCookie(r.Header, s.config.Cookie)
	if len(value) > maxCookie {
		return ""
	}
	return value
}

// Find returns the backend of the first token that belongs to the pool, or nil.
func (s *stickySessions) Find(cookie string) *Backend {
	for token := range strings.SplitSeq(cookie, ".") {
		if b, found := s.backends[token]; found {
			return b
		}
	}
	return nil
}

// setCookie returns the Set-Cookie value that ties the client to b, or "" if the client's cookie is up to date. The old
// cookie may also hold tokens for other pools. The inUse callback decides which of those tokens are kept.
func (s *stickySessions) setCookie(session *l7.Session, b *Backend, inUse func(cookie, token string) bool) string {
	had, now := s.cookie(session.Request), time.Now()
	if s.Find(had) == b && !httpmsg.SessionCookieIsDue(s.config, had, now) {
		return ""
	}
	value, kept := s.tokens[b], 1
	for token := range strings.SplitSeq(had, ".") {
		if _, own := s.backends[token]; kept < maxStickyPools && !own && inUse(s.config.Cookie, token) {
			value += "." + token
			kept++
		}
	}
	return httpmsg.SessionCookie(s.config, value, session.Scheme(), now)
}

// sessionBackend selects the backend of the client's session. It returns nil if the balancer must select one.
//
// Moving a client to another backend loses its session for good. So that happens only after a failed health check, on
// an operator's command, or when this very request has failed at the backend. Other clients' failures do not count.
func (x *Exchange) sessionBackend() *Backend {
	b := x.findSession()
	if b == nil {
		return nil
	}
	x.history.hasSession = true
	if !x.history.tried.has(b) {
		x.history.tried = append(x.history.tried, b)
	}
	return b
}

// findSession returns the backend at which the client's session continues, or nil.
func (x *Exchange) findSession() *Backend {
	p := x.Pool()
	if p == nil || p.Config.Sticky == nil || !x.history.keepsAffinity() {
		return nil
	}
	v, p := x.backendsOf(p)
	c := &v.PoolViews[p.Index]
	if c.sticky == nil { // a reload has turned sticky sessions off
		return nil
	}
	b := c.sticky.Find(c.sticky.cookie(x.Session.Request))
	if !c.sessions[b] || b.Load.drained.Load() {
		return nil
	}
	return b
}

// hasEjectedSession reports whether the client's session continues at an ejected backend. Such a session stays there
// even when the rest of the pool is down and other requests go to the fallback.
func (x *Exchange) hasEjectedSession() bool {
	b := x.findSession()
	return b != nil && b.Load.Stats.WasEjected() && !ejectsForAll(b.Pool.Config)
}

// sessionPool returns the pool in the route's split where the client has a session, or nil. Pools with weight 0 are
// skipped, except a canary's stable pool, so that promoting a canary ends no sessions.
func (v *View) sessionPool(r *Route, req *l7.Request) *Pool {
	if len(r.Splits) < 2 {
		return nil
	}
	var newest *Pool
	first := maxStickyPools
	for _, s := range v.splitsOf(r) {
		c := &v.PoolViews[s.Pool.Index]
		isStable := r.Config.Promote != nil && r.Config.Promote.Stable == s.Pool.Name
		if c.sticky == nil || c.isUnchecked || s.weight == 0 && !isStable {
			continue
		}
		at := 0
		for token := range strings.SplitSeq(c.sticky.cookie(req), ".") {
			if c.sessions[c.sticky.Find(token)] && at < first {
				newest, first = s.Pool, at
			}
			at++
			if at >= first {
				break
			}
		}
	}
	return newest
}

// setSessionCookie adds the session cookie to a response, unless the client already has the cookie. Caches must not pass
// the cookie to other clients, so a response that gets one is marked private. To keep assets cacheable, a response that
// caches may share gets none. Pages are an exception, because their scripts must come from the same release.
func (x *Exchange) setSessionCookie(res *l7.Response) {
	// The session does not move if its backend did respond, but with a status that caused a retry.
	if p := x.Pool(); p == nil || p.Config.Sticky == nil || x.kind == KindFetch || x.history.sessionResponded {
		return
	}
	isPage := x.kind != KindPeer && httpmsg.IsPage(x.Session.Request, res)
	if !isPage && httpmsg.IsShareable(res.Header) {
		return
	}
	v, p := x.backendsOf(x.Pool())
	c, b := &v.PoolViews[p.Index], x.Backend
	if b == nil && c.sticky != nil {
		b = x.backendBehindCache(c, res, isPage)
	}
	if b == nil || c.sticky == nil || b.PoolName != p.Name || b.isUnlisted() || !v.Has(b) {
		return
	}
	if field := c.sticky.setCookie(&x.Session, p.memberAt(b.Address), v.hasSession); field != "" {
		res.Header.Add("Set-Cookie", field)
		x.private = true
	}
}

// backendBehindCache returns the backend for the session of a client whose response comes through the cache, or nil.
// A stored page has no backend, but belongs to the pool c. So any backend of that pool will do.
func (x *Exchange) backendBehindCache(c *poolView, res *l7.Response, isPage bool) *Backend {
	if x.Responder == nil || x.folder.responds || c.sticky.isSetIn(res.Header) { // the node that fetched it may have set the cookie
		return nil
	}
	source := x.Responder.Source()
	isFetchedHere := source != nil && source.PoolName != PeerListener
	switch own := x.findSession(); {
	case !isFetchedHere && !isPage:
		return nil
	case own != nil:
		return own
	case isFetchedHere:
		return source
	}
	t := x.Thread
	o := balance.PickOptions{Random: t.random.Uint64(), Key: t.random.Uint64(), Now: t.Loop.Now(), Turns: &t.turns}
	if i := c.Balancer.Pick(o); i >= 0 {
		return c.Backends[i]
	}
	return nil
}

// isSetIn reports whether a response sets the session cookie.
func (s *stickySessions) isSetIn(h l7.Header) bool {
	for field := range h.Values("set-cookie") {
		if name, _, _ := strings.Cut(field, "="); name == s.config.Cookie {
			return true
		}
	}
	return false
}

// movedSessions returns the backends whose sticky sessions an override has moved to other backends.
func (s *Snapshot) movedSessions(overrides map[terms.BackendID]state.Admin) map[terms.BackendID]bool {
	moved := map[terms.BackendID]bool{}
	for id, a := range overrides {
		if p := s.ByName[id.Pool]; p != nil && p.Config.Sticky != nil && a.EndsSessions() {
			moved[id] = true
		}
	}
	return moved
}

// sessionToken is a token in the cookie of a certain name.
type sessionToken struct{ cookie, token string }

// indexTokens returns the tokens of all pools. The value is true if a pool with that token adds the minute to its cookie.
func (v *View) indexTokens() map[sessionToken]bool {
	all := map[sessionToken]bool{}
	for i := range v.PoolViews {
		s := v.PoolViews[i].sticky
		if s == nil {
			continue
		}
		for token := range s.backends {
			key := sessionToken{s.config.Cookie, token}
			all[key] = all[key] || s.config.MaxAge > 0
		}
	}
	return all
}

// hasSession reports whether token identifies a backend in any pool that uses the given cookie name.
func (v *View) hasSession(cookie, token string) bool {
	_, found := v.sessionTokens()[sessionToken{cookie, token}]
	return found
}

// IsOwnCookie reports whether a cookie is a session cookie as setCookie writes it, with at least one token of this
// cluster. The other tokens may belong to backends that have been removed since. Such a cookie names backends, not a
// user, so the cache does not treat it as a credential. The name alone would not do, because an application may use it too.
//
// The pass of a challenge counts as well. It gets here from browsers that still have it after the filter was removed.
func (v *View) IsOwnCookie(name, value string) bool {
	if challenge.LooksLikePass(name, value) {
		return true
	}
	if len(value) < tokenLength || len(value) > maxCookie {
		return false
	}
	isOurs, mayHaveMinute := false, false
	for rest, more := value, true; more; {
		var part string
		part, rest, more = strings.Cut(rest, ".")
		if len(part) != tokenLength {
			return !more && mayHaveMinute && httpmsg.IsSessionMinute(part)
		}
		hasMinute, found := v.sessionTokens()[sessionToken{name, part}]
		if !found && strings.Trim(part, tokenAlphabet) != "" {
			return false
		}
		isOurs, mayHaveMinute = isOurs || found, mayHaveMinute || hasMinute
	}
	return isOurs
}
