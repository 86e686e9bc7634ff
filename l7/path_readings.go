package l7

import (
	"bytes"
	"errors"
	"slices"
	"strings"
)

// readingSteps are changes that servers make to a path before they look up its resource.
// Some make none, and others several, in different orders. A server behind another one
// continues with the changed path. For example nginx decodes %2F before it resolves dot
// segments, Apache may decode it afterwards, and servlet containers remove path
// parameters first.
var readingSteps = [...]func(path string) string{
	func(p string) string { return strings.ReplaceAll(p, "%2F", "/") },
	func(p string) string { return strings.ReplaceAll(p, "%5C", `\`) },
	func(p string) string { return strings.ReplaceAll(p, "%3B", ";") },
	func(p string) string { return strings.ReplaceAll(p, "%2E", ".") },
	func(p string) string { return strings.ReplaceAll(p, `\`, "/") },
	withoutParameters,
	withoutEmptySegments,
	withoutDotSegments,
	withoutHost,
}

// maxReadings limits the sum of the lengths of all readings of a path, plus readingCost
// for each: about 50 readings of a short path, or two of 7 KiB.
const (
	maxReadings = 16 << 10
	readingCost = 256
)

var errManyReadings = errors.New("the path has too many readings")

// pathReadings returns all paths that some server may read in a path, which begins with
// "/". It fails if there are too many.
func pathReadings(path string) ([]string, error) {
	all := []string{decodeUnambiguous(path)}
	size := len(all[0])
	for i := 0; i < len(all); i++ {
		for _, step := range readingSteps {
			next := step(all[i])
			if next == all[i] || slices.Contains(all, next) {
				continue
			}
			if size += len(next) + readingCost; size > maxReadings {
				return nil, errManyReadings
			}
			all = append(all, next)
		}
	}
	return all, nil
}

// decodeUnambiguous decodes a path except for the escapes that one of the readingSteps
// decodes.
func decodeUnambiguous(path string) string {
	path = decodeEscapes(path, func(c byte) bool { return visible(c) && c != '\\' && c != ';' && c != '.' })
	if plain := strings.ReplaceAll(path, "%2E", "."); !hasDotSegments(plain) {
		return plain // in nearly all paths a dot is part of a name
	}
	return path
}

var separators = strings.NewReplacer("%2F", "/", "%5C", "/", `\`, "/", "%3B", ";")

// hasDotSegments reports whether some server finds "." or ".." among the segments.
func hasDotSegments(path string) bool {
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

// withoutEmptySegments replaces several slashes in a row by one.
func withoutEmptySegments(path string) string {
	for strings.Contains(path, "//") {
		path = strings.ReplaceAll(path, "//", "/")
	}
	return path
}

// withoutDotSegments resolves "." and ".." (RFC 3986, section 5.2.4). If the last segment
// is one of them, the result ends with a slash.
func withoutDotSegments(path string) string {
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

// withoutHost removes a host: "//name/x" is a reference to another host (RFC 3986,
// section 4.2), and `new URL(target, base)` of the WHATWG URL standard returns the path
// /x for it.
func withoutHost(path string) string {
	if !strings.HasPrefix(path, "//") {
		return path
	}
	path = strings.TrimLeft(path, "/")
	return "/" + path[min(len(path), strings.IndexByte(path+"/", '/')+1):]
}

// underPrefix reports whether path equals prefix or is below it: /api matches /api and
// /api/x, but not /apix.
func underPrefix(path, prefix string) bool {
	if !strings.HasPrefix(path, prefix) {
		return false
	}
	return len(path) == len(prefix) || prefix[len(prefix)-1] == '/' || path[len(prefix)] == '/'
}
