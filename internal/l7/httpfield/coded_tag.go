package httpfield

import "strings"

// A compressed response is another representation, so it needs its own entity tag (RFC 9110 section 8.8.3.3). The proxy
// appends the coding: "a" becomes "a~gzip", and W/"a" becomes W/"a~gzip". Apache and Caddy write "a-gzip". The tilde tells
// the two apart, so that a backend gets its own suffix back.

// TagWithCoding returns the entity tag of a compressed copy. A tag without quotes is invalid, and stays as it is.
func TagWithCoding(tag, coding string) string {
	if open, ok := strings.CutSuffix(tag, `"`); ok {
		return open + "~" + coding + `"`
	}
	return tag
}

// TagsWithoutCoding undoes TagWithCoding for all tags in a field's value.
func TagsWithoutCoding(tags, coding string) string {
	return strings.ReplaceAll(tags, "~"+coding+`"`, `"`)
}

// TagHasCoding reports whether the proxy or a backend has appended a coding to the tag.
func TagHasCoding(tag, coding string) bool {
	return strings.HasSuffix(tag, "~"+coding+`"`) || strings.HasSuffix(tag, "-"+coding+`"`)
}
