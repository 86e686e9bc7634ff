package urlpath

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

// readingSteps lists the transformations that servers apply to a path before they look up its resource. Servers differ
// in which steps they apply, and in what order. For example, nginx decodes %2F before it resolves dot segments, Apache
// may decode it afterwards, and servlet containers remove path parameters first. If a request passes through several
// servers, each one starts from the result of the one before.
var readingSteps = [...]func(path string) string{
	func(p string) string { return strings.ReplaceAll(p, "%2F", "/") },
	func(p string) string { return strings.ReplaceAll(p, "%5C", `\`) },
	func(p string) string { return strings.ReplaceAll(p, "%3B", ";") },
	func(p string) string { return strings.ReplaceAll(p, "%2E", ".") },
	func(p string) string { return strings.ReplaceAll(p, `\`, "/") },
	withoutParameters,
	WithoutEmptySegments,
	WithoutDotSegments,
	withoutHost,
	// A C string ends at the first NUL byte.
	func(p string) string { p, _, _ = strings.Cut(p, "%00"); return p },
	// In PCRE, $ also matches before a final newline.
	func(p string) string { return strings.TrimSuffix(p, "%0A") },
}

// maxReadings limits the total size of a path's readings, in bytes. Each reading counts as its length plus readingCost.
// That allows about 50 readings of a short path, or two readings of a 7 KiB path.
const (
	maxReadings = 16 << 10
	readingCost = 256
)

var errManyReadings = errors.New("the path has too many interpretations")

// Readings returns every way in which some server might interpret path, which must begin with "/". For example, /a;x/b
// may be read as /a/b. It fails if there are too many readings.
func Readings(path string) ([]string, error) {
	all := []string{decodeUnambiguous(path)}
	size := len(all[0])
	for i := 0; i < len(all); i++ {
		for _, step := range readingSteps {
			next := step(all[i])
			if next == all[i] || slices.Contains(all, next) {
				continue
			}
			size += len(next) + readingCost
			if size > maxReadings {
				return nil, errManyReadings
			}
			all = append(all, next)
		}
	}
	return all, nil
}

// decodeUnambiguous decodes the escapes that all servers treat alike. It leaves the others, such as %2F, to
// readingSteps.
func decodeUnambiguous(path string) string {
	path = DecodeEscapes(path, func(c byte) bool {
		hasReadingStep := c == '\\' || c == ';' || c == '.'
		return Visible(c) && !hasReadingStep
	})
	if plain := strings.ReplaceAll(path, "%2E", "."); !HasDotSegments(plain) {
		return plain // the usual case: decoding %2E is safe, because the result has no "." or ".." segment
	}
	return path
}

// separators normalises the characters that end a path segment on at least some servers. For example, it turns %2F and
// a backslash into "/", and %3B into ";".
var separators = strings.NewReplacer("%2F", "/", "%5C", "/", `\`, "/", "%3B", ";", "%00", "/", "%0A", "/")

// HasDotSegments reports whether the path has a segment that a server might read as "." or "..".
func HasDotSegments(path string) bool {
	path = withoutParameters(separators.Replace(path)) + "/"
	return strings.Contains(path, "/./") || strings.Contains(path, "/../")
}

// withoutParameters removes the path parameters, which begin with a semicolon, from each
// segment (RFC 3986, section 3.3).
func withoutParameters(path string) string {
	if !strings.Contains(path, ";") {
		return path
	}
	b := make([]byte, 0, len(path))
	for cut := false; path != ""; path = path[1:] {
		cut = path[0] == ';' || cut && path[0] != '/'
		if !cut {
			b = append(b, path[0])
		}
	}
	return string(b)
}

// WithoutEmptySegments replaces several slashes in a row by one.
func WithoutEmptySegments(path string) string {
	for strings.Contains(path, "//") {
		path = strings.ReplaceAll(path, "//", "/")
	}
	return path
}

// WithoutDotSegments resolves "." and ".." (RFC 3986, section 5.2.4). If the last segment
// is one of them, the result ends with a slash.
func WithoutDotSegments(path string) string {
	if !strings.Contains(path, "/.") {
		return path
	}
	out := make([]byte, 0, len(path))
	for rest, more := path[1:], true; more; {
		var segment string
		segment, rest, more = strings.Cut(rest, "/")
		if segment == ".." {
			out = out[:max(0, bytes.LastIndexByte(out, '/'))]
		}
		if segment != "." && segment != ".." {
			out = append(append(out, '/'), segment...)
		} else if !more {
			out = append(out, '/')
		}
	}
	return string(out)
}

// withoutHost turns "//name/x" into "/x". Some servers take "name" for a host (RFC 3986, section 4.2), as `new
// URL(target, base)` does in the WHATWG URL standard.
func withoutHost(path string) string {
	if !strings.HasPrefix(path, "//") {
		return path
	}
	path = strings.TrimLeft(path, "/")
	return "/" + path[min(len(path), strings.IndexByte(path+"/", '/')+1):]
}

// UnderPrefix reports whether path equals prefix or is below it: /api matches /api and
// /api/x, but not /apix.
func UnderPrefix(path, prefix string) bool {
	if !strings.HasPrefix(path, prefix) {
		return false
	}
	return len(path) == len(prefix) || prefix[len(prefix)-1] == '/' || path[len(prefix)] == '/'
}

// FirstByte returns the first character of a path, decoded if it is escaped, and its
// length in the path. It returns 0 for an empty path.
func FirstByte(path string) (c byte, n int) {
	if path == "" {
		return 0, 0
	}
	if c, ok := escapedByte(path); ok && path[0] == '%' && Visible(c) {
		return c, 3
	}
	return path[0], 1
}

// OfTarget returns the path of a request target. The second result is true if the path is already canonical and all
// backends interpret it in the same way, as for nearly all requests.
func OfTarget(target string) (path string, unambiguous bool) {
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
			beginsSegment := i > 0 && target[i-1] == '/'
			isName := i+1 < len(target) && beginsName(target[i+1])
			if beginsSegment && !isName {
				unambiguous = false
			}
		}
	}
	return target, unambiguous
}

// beginsName examines c, the byte after the leading dot of a segment. It reports true if c proves that the segment is
// an ordinary name, and not "." or "..". An example is the "g" in ".git".
func beginsName(c byte) bool { return c != '.' && Unreserved(c) }

// DecodeEscapes decodes the escapes of the characters for which plain returns true, and writes the other escapes with
// upper-case digits. A "%" that begins no escape becomes %25. Otherwise it could combine with decoded characters into a
// new escape: "%%32F" would turn into "%2F".
func DecodeEscapes(path string, plain func(byte) bool) string {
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

// Unreserved reports whether a character has the same meaning with and without an escape
// (RFC 3986, section 2.3).
func Unreserved(c byte) bool {
	switch c {
	case '-', '.', '_', '~':
		return true
	}
	isLetter := 'a' <= c|0x20 && c|0x20 <= 'z'
	isDigit := '0' <= c && c <= '9'
	return isLetter || isDigit
}

// Visible reports whether c is a visible ASCII character other than %, /, ? and #. Escaping such a character does not
// change which resource a backend finds.
func Visible(c byte) bool {
	switch c {
	case '%', '/', '?', '#':
		return false
	}
	return ' ' < c && c < 0x7f
}

// PortOf returns the port of an authority, or the default port of the scheme.
func PortOf(a h1.Authority, scheme string) uint16 { return cmp.Or(a.Port, DefaultPort(scheme)) }

// DefaultPort returns the port of the scheme http or https (RFC 9110, section 4.2).
func DefaultPort(scheme string) uint16 {
	if scheme == "https" {
		return 443
	}
	return 80
}
