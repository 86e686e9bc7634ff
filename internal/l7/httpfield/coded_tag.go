package httpfield

import "strings"

// A compressed response is another representation, so it needs its own entity tag (RFC 9110 section 8.8.3.3). As Apache
// and Caddy do, the proxy appends the coding: "a" becomes "a-gzip", and W/"a" becomes W/"a-gzip".

// TagWithCoding returns the entity tag of a compressed copy. A tag without quotes is invalid, and stays as it is.
func TagWithCoding(tag, coding string) string {
	if open, ok := strings.CutSuffix(tag, `"`); ok {
		return open + "-" + coding + `"`
	}
	return tag
}

// TagsWithoutCoding undoes TagWithCoding for all tags in a field's value.
func TagsWithoutCoding(tags, coding string) string {
	return strings.ReplaceAll(tags, "-"+coding+`"`, `"`)
}
