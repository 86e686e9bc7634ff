package l7

import (
	"slices"
	"strings"
)

// Normal returns a target with a normalized path (RFC 3986, section 6.2.2): unreserved
// characters are not escaped, other escapes have upper-case digits, "//" is "/", and dot
// segments are resolved. The query is unchanged.
func Normal(target string) string {
	path, unambiguous := pathOfTarget(target)
	if unambiguous || !strings.HasPrefix(path, "/") {
		return target
	}
	normal := withoutDotSegments(withoutEmptySegments(decodeEscapes(path, unreserved)))
	if normal == path {
		return target
	}
	return normal + target[len(path):]
}

// CanonicalPath returns the path of a target as routes compare it: normalized as by
// Normal, and without the escapes of all visible characters except "%", "/" and "?". Most
// paths are canonical already and need no allocation.
func CanonicalPath(target string) string {
	path, unambiguous := pathOfTarget(target)
	if unambiguous || !strings.HasPrefix(path, "/") {
		return path
	}
	return withoutDotSegments(withoutEmptySegments(decodeEscapes(path, visible)))
}

// Resolve returns a target whose path leads all backends to the same folder. A path with dot
// segments or a leading "//" is normalized as by Normal, and others are unchanged. ok is false if
// only some backends find a dot segment or a host in the path, as in "/a/..%2Fb" and `/\a/b`.
func Resolve(target string) (resolved string, ok bool) {
	path, unambiguous := pathOfTarget(target)
	if unambiguous || !strings.HasPrefix(path, "/") {
		return target, true
	}
	normal := Normal(path)
	switch {
	case hasDotSegments(normal), strings.HasPrefix(normal, `/\`):
		return target, false
	case strings.HasPrefix(path, "//"), hasDotSegments(decodeEscapes(path, unreserved)):
		return normal + target[len(path):], true
	}
	return target, true
}

// Readings returns the canonical path of a target, and then the other canonical paths that some
// backends read in it, such as /a/b for /a;x/b and /a%2Fb. It fails if they exceed 16 KiB.
func Readings(target string) ([]string, error) {
	paths := []string{CanonicalPath(target)}
	path, unambiguous := pathOfTarget(target)
	if unambiguous || !strings.HasPrefix(path, "/") {
		return paths, nil
	}
	all, err := pathReadings(path)
	for _, reading := range all {
		if reading = CanonicalPath(reading); !slices.Contains(paths, reading) {
			paths = append(paths, reading)
		}
	}
	return paths, err
}

// CutPrefix returns the part of a path after a prefix, and whether a route with this
// prefix matches the path. Path and prefix may have different spellings, such as /%61pi
// and /api. The rest is unchanged if the path begins exactly with the prefix. Otherwise
// its escapes are normalized, and its dot segments are resolved.
func CutPrefix(path, prefix string) (rest string, ok bool) {
	prefix = CanonicalPath(prefix)
	_, unambiguous := pathOfTarget(path)
	switch {
	case !unambiguous && hasDotSegments(decodeEscapes(path, visible)):
		path = Normal(path)
	case underPrefix(path, prefix):
		return path[len(prefix):], true
	default:
		path = decodeEscapes(path, unreserved)
	}
	for i := range len(prefix) {
		c, n := firstByte(path)
		if c != prefix[i] {
			return "", false
		}
		if path = path[n:]; c == '/' && i+1 < len(prefix) {
			path = strings.TrimLeft(path, "/")
		}
	}
	return path, path == "" || path[0] == '/' || strings.HasSuffix(prefix, "/")
}

// firstByte returns the first character of a path, decoded if it is escaped, and its
// length in the path. It returns 0 for an empty path.
func firstByte(path string) (c byte, n int) {
	if path == "" {
		return 0, 0
	}
	if c, ok := escapedByte(path); ok && path[0] == '%' && visible(c) {
		return c, 3
	}
	return path[0], 1
}

// pathOfTarget returns the path of a target. unambiguous: the path is canonical, and all
// backends read it alike, which is true for nearly all requests.
func pathOfTarget(target string) (path string, unambiguous bool) {
	unambiguous = true
	for i := range len(target) {
		switch c := target[i]; c {
		case '?':
			return target[:i], unambiguous
		case '%', ';', '\\':
			unambiguous = false
		case '/':
			unambiguous = unambiguous && (i == 0 || target[i-1] != '/')
		case '.':
			unambiguous = unambiguous && (i == 0 || target[i-1] != '/' || i+1 < len(target) && beginsName(target[i+1]))
		}
	}
	return target, unambiguous
}

// beginsName reports whether a segment that begins with a dot and c is a name, not a dot
// segment.
func beginsName(c byte) bool { return c != '.' && unreserved(c) }

// decodeEscapes decodes the escapes of the characters for which plain returns true, and
// writes the other escapes with upper-case digits. A "%" that begins no escape becomes
// %25. Otherwise it could form one with decoded characters after it.
func decodeEscapes(path string, plain func(byte) bool) string {
	if !strings.Contains(path, "%") {
		return path
	}
	b := make([]byte, 0, len(path)+2)
	for i := 0; i < len(path); i++ {
		if path[i] != '%' {
			b = append(b, path[i])
			continue
		}
		c, ok := escapedByte(path[i:])
		switch {
		case !ok:
			b = append(b, "%25"...)
			continue
		case plain(c):
			b = append(b, c)
		default:
			b = append(b, '%', upperHex[c>>4], upperHex[c&15])
		}
		i += 2
	}
	return string(b)
}

const upperHex = "0123456789ABCDEF"

// escapedByte returns the character of the escape at the beginning of s.
func escapedByte(s string) (c byte, ok bool) {
	if len(s) < 3 {
		return 0, false
	}
	high, low := hexDigit(s[1]), hexDigit(s[2])
	return byte(high<<4 | low), high >= 0 && low >= 0
}

// hexDigit returns the value of a hexadecimal digit, or -1.
func hexDigit(c byte) int {
	switch {
	case '0' <= c && c <= '9':
		return int(c - '0')
	case 'a' <= c|0x20 && c|0x20 <= 'f':
		return int(c|0x20-'a') + 10
	}
	return -1
}

// unreserved reports whether a character has the same meaning with and without an escape
// (RFC 3986, section 2.3).
func unreserved(c byte) bool {
	return 'a' <= c|0x20 && c|0x20 <= 'z' || '0' <= c && c <= '9' || c == '-' || c == '.' || c == '_' || c == '~'
}

// visible reports whether backends find the same resource whether a character is escaped
// or not.
func visible(c byte) bool {
	return ' ' < c && c < 0x7f && c != '%' && c != '/' && c != '?' && c != '#'
}
