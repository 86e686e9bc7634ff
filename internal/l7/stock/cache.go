package stock

import (
	"time"

	"github.com/cirque-lb/lb/l7"
)

// CacheSettings make a Filter the HTTP cache of its route.
type CacheSettings struct {
	// TTL is the freshness lifetime of responses that state no lifetime. If it is 0, such a
	// response is stored only with Cache-Control: public. It applies neither to event streams nor
	// to requests with cookies or credentials that are not in the key.
	TTL time.Duration
	// Heuristic derives this lifetime from Last-Modified (RFC 9111 section 4.2.2).
	Heuristic bool
	// StaleRevalidate and StaleError are how long after its lifetime a response is served
	// while the cache refreshes it, or if the refresh fails. The directives of RFC 5861 in
	// a response override them.
	StaleRevalidate, StaleError time.Duration
	// MaxObject is the size in bytes of the largest body that is stored.
	MaxObject int64
	// Status adds the Cache-Status field (RFC 9211).
	Status bool
	// Reload selects the clients that can demand a new response by Cache-Control. The cache
	// ignores this field of other clients.
	Reload CacheReload
	// WithoutQuery are parameters of the query that are neither in the key nor in the request of
	// a fetch. A name may end with an asterisk.
	WithoutQuery []string
	// Headers and Cookies are names whose values are in the key, in lower case.
	Headers, Cookies []string
	// DropsCookies reports whether the Upstream phase removes the other cookies from a request. Its response then
	// cannot replace them. It may be nil.
	DropsCookies func(*l7.Request) bool
}

// CacheReload is a kind of clients.
type CacheReload uint8

// The kinds of clients.
const (
	ReloadOff     CacheReload = iota // none
	ReloadTrusted                    // those of the networks in `trusted`
	ReloadAll
)
