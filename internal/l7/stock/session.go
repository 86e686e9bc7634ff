package stock

import (
	"regexp"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/geoip"
	"github.com/cirque-lb/lb/internal/l7/clientip"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/private"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/internal/poison"
	"github.com/cirque-lb/lb/l7"
)

var (
	attachSession = private.AttachSession.(func(*l7.Session, any, *clientip.Proxies))
	resetSession  = private.ResetSession.(func(*l7.Session))
	copyLocals    = private.CopyLocals.(func(to, from *l7.Session))
	copyError     = private.CopyError.(func(*l7.Error) *l7.Error)
	stockSession  = private.StockSession.(func(*l7.Session) *any)
)

// Session extends an l7.Session with the things that only the proxy and the stock filters use.
type Session struct {
	*l7.Session
	Route *Route // nil until one is selected
	// IsRestricted is set if a guard would keep other clients from the response. A cache in front of the proxy runs no
	// guards, so the proxy marks the response as private. Unlike with KeepPrivate, filters can then change that.
	IsRestricted bool
	// TrustsOrigin is set if a cors filter lets the page that has sent the request act with the user's cookies.
	TrustsOrigin bool

	proxy   Proxy  // nil if the request is not proxied, as in a test of one phase
	text    []byte // holds the results of Expand
	encoded []byte // holds certificates for Expand
	match   pathMatch
	covered *coveredPath // nil unless Cover was called
}

// Route adds the configuration to an l7.Route.
type Route struct {
	l7.Route
	Config   *config.Route
	Patterns []*regexp.Regexp // the regular expressions among the route's paths
}

// Proxy implements the methods of a Session that need the state of the proxy.
type Proxy interface {
	NodeName() string
	GeoIP() *geoip.DB
	Count(filter, event string)
	ConfigOf(*l7.Pool) *config.Pool
	HasDefaultBody() bool
	DiscardBody()
	NoteLimit(shared bool)
	EditedHeader() (l7.Header, error)
	Mirror(*l7.Pool)
	Fetch(*Subrequest, time.Duration, func(*l7.Response, error) error)
}

// Of returns the Session that extends s. Only the first call for s allocates.
func Of(s *l7.Session) *Session {
	place := stockSession(s)
	rest, _ := (*place).(*Session)
	if rest == nil || rest.Session != s {
		rest = &Session{Session: s}
		*place = rest
	}
	return rest
}

// Attach connects a session to the proxy that serves the session's request. A non-nil p must also have the methods that
// l7.Session needs.
func Attach(s *l7.Session, p Proxy, trusted *clientip.Proxies) {
	attachSession(s, p, trusted)
	Of(s).proxy = p
}

// AttachCopy is like Attach, for a session that must not reach the proxy. methods has only those that l7.Session needs.
func AttachCopy(s *l7.Session, methods any, trusted *clientip.Proxies) {
	attachSession(s, methods, trusted)
}

// CopyLocals gives a new session a shallow copy of each Local in another session.
func CopyLocals(to, from *l7.Session) { copyLocals(to, from) }

// CopyError returns a copy of e with its own Header, or nil if e is nil. For errors.Is, the copy still matches e.
func CopyError(e *l7.Error) *l7.Error { return copyError(e) }

// Reset prepares a session for another request, and keeps the session's buffers unless they are large.
func Reset(s *l7.Session) {
	const maxKept = 4 << 10
	rest := Of(s)
	text, encoded := rest.text, rest.encoded
	if cap(text) > maxKept {
		text, encoded = nil, nil
	}
	poison.Bytes(text)
	*rest = Session{Session: s, text: text[:0], encoded: encoded[:0]}
	resetSession(s)
}

// ConfigOf returns the configuration of a pool, or nil if there is no such pool.
func (s *Session) ConfigOf(pool *l7.Pool) *config.Pool {
	if s.proxy == nil {
		return nil
	}
	return s.proxy.ConfigOf(pool)
}

// RestrictBehindProxy sets IsRestricted for a response that depends on the client's address or on a secret in a header.
// Without a trusted proxy in front, any cache on the way belongs to that client.
func (s *Session) RestrictBehindProxy() { s.IsRestricted = s.IsRestricted || s.Trusted() }

// Cover records that an access rule or a limit takes the request for one with another path. patterns are those of its route.
func (s *Session) Cover(path string, patterns []*regexp.Regexp) {
	if s.covered == nil || len(path) < len(s.covered.path) {
		s.covered = &coveredPath{path, patterns}
	}
}

type coveredPath struct {
	path     string
	patterns []*regexp.Regexp
}

// Page returns the same text for all variants of the request's path that a limit covers.
func (s *Session) Page() string {
	if s.covered != nil {
		return urlpath.Page(s.covered.path)
	}
	return urlpath.Page(urlpath.Canonical(s.Request.Target))
}

// ShareOwner identifies the client by its network and its connection, so that a common limit can be shared fairly. A
// filter with a queue or a limit passes the result to package fairshare.
func (s *Session) ShareOwner() fairshare.Client {
	return fairshare.Client{Network: fairshare.Network(s.Client()), Connection: s.Request.Client}
}

// HasDefaultBody reports whether the proxy chose the response body. That is the case for an error's default text, and
// for a `respond` route without a configured body.
func (s *Session) HasDefaultBody() bool {
	return s.proxy != nil && s.proxy.HasDefaultBody()
}

// DiscardBody discards the body of a backend's response. Call it in a Response phase that runs on the loop. DiscardBody
// returns a replacement response without the fields that described the old body. The caller then sets the replacement's
// Body.
func (s *Session) DiscardBody() *l7.Response {
	h := httpfield.WithoutDigests(s.Response.Header.Clone())
	for _, name := range [...]string{"content-type", "content-encoding", "content-language", "content-range",
		"content-disposition", "etag", "last-modified", "accept-ranges", "trailer"} {
		h = httpfield.Without(h, name)
	}
	s.Response = &l7.Response{Status: s.Response.Status, Header: h}
	s.proxy.DiscardBody()
	return s.Response
}

// EditedHeader returns a copy of the request's fields, edited as earlier filters will edit them for the backend. It
// fails if one of those filters fails; see Extras.EditHeader.
//
// Use it in a Request or Subrequest phase that asks another server whether to allow the request. That server needs to
// see who the client is. So the edits are not applied to Authorization, Cookie, or the fields that report the client's
// address, scheme and host.
func (s *Session) EditedHeader() (l7.Header, error) {
	if s.proxy == nil {
		return slices.Clone(s.Request.Header), nil
	}
	return s.proxy.EditedHeader()
}

// Mirror sends a copy of the request to another pool, in the form in which the backend gets the request. The copy
// passes through no filters, and its response is discarded. Call Mirror in a Request phase; a later call replaces the
// pool. Requests with an Upgrade are not mirrored.
func (s *Session) Mirror(pool *l7.Pool) {
	if s.proxy != nil && pool != nil && s.Request.Upgrade == "" {
		s.proxy.Mirror(pool)
	}
}

// Fetch sends a request to a pool and returns at once, while the client's request continues. The fetch may outlive the
// client's request, so r must share no memory with that request. The callback gets the response, or an error, within
// the time limit. The callback runs on the loop after Fetch has returned, and must not use s. Any error from the
// callback is logged.
//
// Call Fetch in a phase that runs on the loop, such as Inline.
func (s *Session) Fetch(r *Subrequest, limit time.Duration, then func(*l7.Response, error) error) {
	s.proxy.Fetch(r, limit, then)
}

// Count counts an event in the metric lbd_filter_events_total.
func (s *Session) Count(filter, event string) {
	if s.proxy != nil {
		s.proxy.Count(filter, event)
	}
}
