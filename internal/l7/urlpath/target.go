package urlpath

import (
	"slices"
	"strings"
)

// Normal normalises the path of a request target (RFC 3986, section 6.2.2). It unescapes unreserved characters, and
// writes the remaining escapes in upper case. It also replaces "//" with "/", and resolves dot segments. The query is
// unchanged.
func Normal(target string) string {
	path, unambiguous := OfTarget(target)
	if unambiguous || !strings.HasPrefix(path, "/") {
		return target
	}
	normal := WithoutDotSegments(WithoutEmptySegments(DecodeEscapes(path, Unreserved)))
	if normal == path {
		return target
	}
	return normal + target[len(path):]
}

// Raw returns a target's path as it is spelled, without the query.
func Raw(target string) string {
	path, _, _ := strings.Cut(target, "?")
	return path
}

// Canonical returns a target's path in the form in which routes compare it. The path is normalized as by Normal,
// and all visible characters except "%", "/" and "?" are unescaped. Most paths are already canonical and need no
// allocation.
func Canonical(target string) string {
	path, unambiguous := OfTarget(target)
	if unambiguous || !strings.HasPrefix(path, "/") {
		return path
	}
	return WithoutDotSegments(WithoutEmptySegments(DecodeEscapes(path, Visible)))
}

// Resolve rewrites a request target so that all backends agree on which folder its path refers to. If the path has dot
// segments or begins with "//", Resolve applies Normal. Other targets are unchanged.
//
// Resolve returns false if backends would still disagree. For example, some backends see a dot segment in "/a/..%2Fb",
// and some see a host name in `/\a/b`.
func Resolve(target string) (resolved string, ok bool) {
	path, unambiguous := OfTarget(target)
	if unambiguous || !strings.HasPrefix(path, "/") {
		return target, true
	}
	normal := Normal(path)
	switch {
	case HasDotSegments(normal), strings.HasPrefix(normal, `/\`):
		return target, false
	case strings.HasPrefix(path, "//"), HasDotSegments(DecodeEscapes(path, Unreserved)):
		return normal + target[len(path):], true
	}
	return target, true
}

// IsResolved reports whether a path begins with a slash, and contains nothing that any backend would read as a dot
// segment, a host or a fragment. If a filter sets a path that is not resolved, the client gets a 400.
func IsResolved(path string) bool {
	resolved, ok := Resolve(path)
	return ok && resolved == path && strings.HasPrefix(path, "/") && !strings.Contains(path, "#")
}

// CanonicalReadings returns a target's canonical path, followed by the other canonical paths that some backends would read from
// the target. For example, some backends read /a;x/b and /a%2Fb as /a/b. CanonicalReadings returns an error if the paths total
// more than 16 KiB.
func CanonicalReadings(target string) ([]string, error) {
	paths := []string{Canonical(target)}
	path, unambiguous := OfTarget(target)
	if unambiguous || !strings.HasPrefix(path, "/") {
		return paths, nil
	}
	all, err := Readings(path)
	for _, reading := range all {
		reading = Canonical(reading)
		if !slices.Contains(paths, reading) {
			paths = append(paths, reading)
		}
	}
	return paths, err
}

// CutPrefix removes a route's prefix from a path, and reports whether the prefix matched. It compares them as a route
// does, so /%61pi/x matches the prefix /api.
//
// If the path begins with the prefix literally and has no dot segments, the remainder is returned unchanged. Otherwise
// CutPrefix first normalises the path's escapes and resolves its dot segments.
func CutPrefix(path, prefix string) (rest string, ok bool) {
	prefix = Canonical(prefix)
	_, unambiguous := OfTarget(path)
	switch {
	case !unambiguous && HasDotSegments(DecodeEscapes(path, Visible)):
		path = Normal(path)
	case UnderPrefix(path, prefix):
		return path[len(prefix):], true
	default:
		path = DecodeEscapes(path, Unreserved)
	}
	for i := range len(prefix) {
		c, n := FirstByte(path)
		if c != prefix[i] {
			return "", false
		}
		path = path[n:]
		if c == '/' && i+1 < len(prefix) {
			path = strings.TrimLeft(path, "/")
		}
	}
	return path, path == "" || path[0] == '/' || strings.HasSuffix(prefix, "/")
}
