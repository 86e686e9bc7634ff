package httpcache

import (
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
)

// MaxVary is the largest number of field names on which a stored response may depend.
const MaxVary = 16

// VaryNames returns the names in a response's Vary fields: lower case, sorted, each
// once, separated by commas. It reports false for "*", which matches no request (RFC
// 9111 section 4.1), for malformed names, and for more than MaxVary names.
func VaryNames(fields []h1.Field) (names string, ok bool) {
	var found []string
	for i := range fields {
		if len(fields[i].Name) != len("vary") || !equalFold(fields[i].Name, "vary") {
			continue
		}
		for name := range members(fields[i].Value) {
			token, after := cutToken(name)
			if after != "" || token == "*" {
				return "", false
			}
			if token != "" {
				found = append(found, strings.ToLower(token))
			}
		}
	}
	return joinNames(found)
}

func joinNames(found []string) (string, bool) {
	slices.Sort(found)
	found = slices.Compact(found)
	return strings.Join(found, ","), len(found) <= MaxVary
}

// MergeVary returns the union of two results of VaryNames. Responses for one URL may list different fields in Vary, and
// only a key built from all those fields tells them apart. MergeVary reports false if the union has more than MaxVary
// names.
func MergeVary(a, b string) (names string, ok bool) {
	switch {
	case a == b || b == "":
		return a, true
	case a == "":
		return b, true
	}
	return joinNames(append(strings.Split(a, ","), strings.Split(b, ",")...))
}

// AppendVariant appends the part of a request's cache key that depends on Vary. It consists of the request's values for
// the fields in names, which comes from VaryNames. The encoding is unambiguous, so only requests with equivalent values
// share a stored response.
//
// The values are normalised first. Whitespace around commas is removed, Accept-Language is put in lower case, and
// Accept-Encoding becomes a sorted set.
//
// Some backends read Accept_Language as Accept-Language, and others ignore it. So for such a field, the key includes
// the spelling of the name as well as the value.
func AppendVariant(dst []byte, names string, fields []h1.Field) []byte {
	for names != "" {
		var name string
		name, names, _ = strings.Cut(names, ",")
		if name == "accept-encoding" {
			dst = appendCodings(dst, fields)
		} else {
			dst = appendValues(dst, name, fields, name == "accept-language")
		}
		dst = append(dst, '\n') // a safe delimiter, because no field value contains LF
	}
	return dst
}

// appendValues appends "=" and the values from all lines of the named field. For an absent field it appends nothing,
// not even "=", because an absent field must not match an empty one (RFC 9111 section 4.1).
func appendValues(dst []byte, name string, fields []h1.Field, fold bool) []byte {
	separator := byte('=')
	for i := range fields {
		if !httpfield.SameName(fields[i].Name, name) {
			continue
		}
		// The name is spelled differently. CR is a safe delimiter, because no field value contains one.
		if !equalFold(fields[i].Name, name) {
			dst = append(appendLower(append(dst, '\r'), fields[i].Name), ':')
			dst = append(append(dst, fields[i].Value...), '\r')
			continue
		}
		for member := range members(fields[i].Value) {
			dst = append(dst, separator)
			separator = ','
			if fold {
				dst = appendWithoutSpace(dst, member)
			} else {
				dst = append(dst, member...)
			}
		}
	}
	return dst
}

// appendWithoutSpace appends a list member in lower case and without spaces.
func appendWithoutSpace(dst []byte, member string) []byte {
	for i := range len(member) {
		if member[i] != ' ' && member[i] != '\t' {
			dst = append(dst, lowerByte(member[i]))
		}
	}
	return dst
}

// maxCodings is the largest number of codings that are compared as a set.
const maxCodings = 12

// appendCodings appends the set of codings that the request's Accept-Encoding allows (RFC 9110 section 12.5.3).
// Preferences are ignored, so "gzip;q=0.5" equals "gzip". The dictionary codings dcb and dcz are left out, because
// responses that use them are never stored. The coding identity is left out too, because it is allowed by default.
//
// A list with a wildcard, a refusal or a malformed member is appended as it is, because backends differ in how they read
// it. If it shared a key with a plain list, a client could get a coding that it cannot read.
func appendCodings(dst []byte, fields []h1.Field) []byte {
	var set [maxCodings]string
	n, present := 0, false
	for i := range fields {
		if !httpfield.SameName(fields[i].Name, "accept-encoding") {
			continue
		}
		if fields[i].Name[len("accept")] != '-' {
			return appendValues(dst, "accept-encoding", fields, false)
		}
		present = true
		for member := range members(fields[i].Value) {
			coding, weight := cutToken(member)
			if coding == "*" || !isPositiveWeight(weight) || n == maxCodings {
				return appendValues(dst, "accept-encoding", fields, false)
			}
			needsDictionary := equalFold(coding, "dcb") || equalFold(coding, "dcz")
			if coding == "" || equalFold(coding, "identity") || needsDictionary {
				continue
			}
			set[n] = coding
			n++
		}
	}
	if !present {
		return dst
	}
	return appendSet(append(dst, '='), set[:n])
}

// appendSet appends the members in lower case, sorted, each once.
func appendSet(dst []byte, set []string) []byte {
	slices.SortFunc(set, compareFold)
	for i, s := range set {
		if i > 0 && equalFold(s, set[i-1]) {
			continue
		}
		dst = append(appendLower(dst, s), ',')
	}
	return dst
}

func compareFold(a, b string) int {
	for i := range min(len(a), len(b)) {
		if c, d := lowerByte(a[i]), lowerByte(b[i]); c != d {
			return int(c) - int(d)
		}
	}
	return len(a) - len(b)
}

// isPositiveWeight reports whether the text after a coding is empty, or is just a weight above zero, as in ";q=0.5" (RFC
// 9110 section 12.4.2).
func isPositiveWeight(text string) bool {
	if digits, found := strings.CutPrefix(text, ";q=0."); found {
		return len(digits) <= 3 && strings.Trim(digits, "0123456789") == "" && strings.Trim(digits, "0") != ""
	}
	return text == "" || text == ";q=1" || text == ";q=1.0"
}
