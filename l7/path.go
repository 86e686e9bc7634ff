package l7

import "github.com/cirque-lb/lb/internal/l7/urlpath"

// CanonicalPath returns a target's path in the form in which routes compare it. It resolves dot segments, replaces "//"
// with "/", and unescapes all visible characters except "%", "/" and "?" (RFC 3986, section 6.2.2). Most paths are
// already canonical and need no allocation.
func CanonicalPath(target string) string { return urlpath.Canonical(target) }
