package httpcache

import (
	"net/url"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/structured"
)

// Invalidates reports whether a request makes the stored responses for its URL unusable, because an unsafe or unknown
// method succeeded (RFC 9111 section 4.4).
func Invalidates(method string, status int) bool {
	switch method {
	case "GET", "HEAD", "OPTIONS", "TRACE", "QUERY", "SEARCH", "PROPFIND", "REPORT":
		// IANA's HTTP method registry lists these methods as safe.
		return false
	}
	return 200 <= status && status < 400
}

// ChangesFolders reports whether a response shows that a WebDAV request may have changed everything below its path, and
// everything below its Destination (RFC 4918, sections 9.6, 9.8 and 9.9).
//
// A 200 does not count, because many applications treat an unknown method like GET. A DELETE counts only if its path ends
// with a slash, because most DELETE requests go to APIs that have no folders.
func ChangesFolders(method, path string, status int) (source, destination bool) {
	if status != 201 && status != 204 && status != 207 {
		return false, false
	}
	return method == "MOVE" || method == "DELETE" && strings.HasSuffix(path, "/"), method == "MOVE" || method == "COPY"
}

// AppendInvalidated appends the targets (path and query) in a response's Location and Content-Location fields, if they
// have the same origin as the request. Call it if Invalidates is true. scheme, host and target describe the request.
func AppendInvalidated(dst []string, scheme, host, target string, fields []h1.Field) []string {
	base, err := url.Parse(scheme + "://" + host + target)
	if err != nil {
		return dst
	}
	for _, name := range [...]string{"location", "content-location"} {
		text, ok := lookup(fields, name)
		if !ok {
			continue
		}
		u, err := base.Parse(text)
		if err != nil || !sameOrigin(u, base) {
			continue
		}
		for _, t := range spellings(u, text) {
			if t != target {
				dst = append(dst, t)
			}
		}
	}
	return dst
}

// Destination returns the targets (path and query) to invalidate for a request's Destination field. That field names
// the resource that MOVE or COPY overwrites (RFC 4918 section 10.3). The resource may be cached under several
// spellings, so all of them are returned. The host in the field is ignored, because some backends ignore it too.
func Destination(target string, fields []h1.Field) []string {
	text, ok := lookup(fields, "destination")
	if !ok {
		return nil
	}
	base, err := url.ParseRequestURI(target)
	if err != nil {
		return nil
	}
	u, err := base.Parse(text)
	if err != nil || u.Opaque != "" {
		return nil
	}
	return spellings(u, text)
}

// spellings returns the path and query of a resolved URL. If net/url has added escapes, it returns the original
// spelling too. Both may be cached, because cache keys contain the path as the client wrote it, and clients send
// characters such as "|" both escaped and unescaped.
func spellings(resolved *url.URL, text string) []string {
	targets := []string{resolved.RequestURI()}
	if u, err := url.Parse(text); err == nil && strings.HasPrefix(u.RawPath, "/") && u.RawPath != u.EscapedPath() {
		targets = append(targets, u.RawPath+strings.TrimPrefix(u.RequestURI(), u.EscapedPath()))
	}
	return targets
}

func sameOrigin(a, b *url.URL) bool {
	return equalFold(a.Scheme, b.Scheme) && equalFold(hostname(a), hostname(b)) && port(a) == port(b)
}

func hostname(u *url.URL) string { return strings.TrimSuffix(u.Hostname(), ".") }

func port(u *url.URL) string {
	switch p := u.Port(); {
	case p != "":
		return p
	case equalFold(u.Scheme, "https"):
		return "443"
	}
	return "80"
}

// AppendTags appends the tags by which a response can be purged later. They come from Surrogate-Key and xkey (separated
// by spaces), Cache-Tag (separated by commas) and Cache-Groups (RFC 9875). Cache groups are scoped to an origin, so
// each group also gets a second tag that includes the origin; see GroupTag.
func AppendTags(dst []string, origin string, fields []h1.Field) []string {
	for i := range fields {
		switch name, text := fields[i].Name, fields[i].Value; {
		case equalFold(name, "surrogate-key"), equalFold(name, "xkey"):
			dst = append(dst, strings.Fields(text)...)
		case equalFold(name, "cache-tag"):
			for tag := range members(text) {
				if tag != "" {
					dst = append(dst, tag)
				}
			}
		}
	}
	for _, group := range groups(fields, "cache-groups") {
		dst = append(dst, group, GroupTag(origin, group))
	}
	return dst
}

// GroupTag returns the purge tag for a cache group within an origin. The origin looks like "https://example.com".
func GroupTag(origin, group string) string { return origin + " " + group }

// AppendInvalidatedGroups appends the tags of the groups that a response lists in Cache-Group-Invalidation (RFC 9875
// section 3). Call it if Invalidates is true.
func AppendInvalidatedGroups(dst []string, origin string, fields []h1.Field) []string {
	for _, group := range groups(fields, "cache-group-invalidation") {
		dst = append(dst, GroupTag(origin, group))
	}
	return dst
}

// groups parses the named field as a list of strings, as in Cache-Groups. It returns nil if the value has another form.
func groups(fields []h1.Field, name string) []string {
	var found []string
	typed := true
	ok := structured.ParseList(joined(fields, name), func(v structured.Value) {
		typed = typed && v.Kind == structured.String
		found = append(found, v.Text)
	})
	if !ok || !typed {
		return nil
	}
	return found
}
