package httpcache

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

// MayBeShared reports whether a response allows shared caches, such as a CDN in front of lbd, to serve it to other
// clients without revalidation.
func MayBeShared(fields []h1.Field, now time.Time) bool {
	if c, ok := targetedControl(fields); ok && c.mayBeShared(false) {
		return true
	}
	c := readControl(fields)
	end, ok := parseDate(joined(fields, "expires"), now)
	return c.mayBeShared(ok && end > now.Unix())
}

// mayBeShared implements MayBeShared for the directives in c. expires is set if the response has an Expires in the
// future.
func (c *control) mayBeShared(expires bool) bool {
	lifetime := c.sharedMaxAge
	if lifetime < 0 {
		lifetime = c.maxAge
	}
	switch {
	case c.noStore, c.noCache, c.private:
		return false
	case lifetime >= 0:
		return lifetime > 0 || c.staleRevalidate > 0
	}
	return c.public || expires
}
