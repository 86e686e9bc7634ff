package stock

import (
	"time"

	"github.com/cirque-lb/lb/l7"
)

// CacheSettings make a Filter the HTTP cache of its route.
type CacheSettings struct {
	// TTL is how long a response stays fresh if the response itself does not say. If TTL is 0, such a response is
	// stored only if it has Cache-Control: public.
	//
	// TTL never applies to event streams. If a request has cookies, credentials or unknown fields, TTL applies only if they
	// are part of the cache key.
	TTL time.Duration
	// Heuristic derives the lifetime from Last-Modified if a response states none (RFC 9111 section 4.2.2).
	Heuristic bool
	// StaleRevalidate is how long an expired response is still served while the cache refreshes it. StaleError is how
	// long an expired response is still served if the refresh fails. The directives of RFC 5861 in a response override
	// both settings.
	StaleRevalidate, StaleError time.Duration
	// MaxObject is the size in bytes of the largest body that is stored.
	MaxObject int64
	// Status adds the Cache-Status field (RFC 9211).
	Status bool
	// Reload selects which clients can force a fresh response with Cache-Control. The cache ignores that header from
	// other clients.
	Reload CacheReload
	// WithoutQuery lists query parameters that are left out of both the key and the request to the backend. A name may
	// end with an asterisk, as in utm_*.
	WithoutQuery []string
	// Headers and Cookies list, in lower case, the names whose values are part of the key.
	Headers, Cookies []string
	// Harmless lists patterns for the request fields, beyond the well-known ones, that do not keep TTL from applying.
	Harmless []string
	// DropsCookies, if set, reports whether the filter hides this request's cookies from the backend. Only those in the
	// Cookies list are then sent. The backend might overwrite a cookie that it could not see, so the cache removes any
	// Set-Cookie field for a hidden cookie.
	DropsCookies func(*l7.Request) bool
}

// CacheReload says which clients may force a fresh response.
type CacheReload uint8

// The values of CacheReload.
const (
	ReloadOff     CacheReload = iota // no client
	ReloadTrusted                    // clients from the networks in `trusted`
	ReloadAll
)
