package filter

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"
)

// findClaim returns the named claim, or nil. If there is no such top-level claim, it reads name as a dotted path to a
// nested one, such as realm_access.roles. Names may contain dots themselves, as URLs do.
func findClaim(claims map[string]any, name string) any {
	if claim, ok := claims[name]; ok {
		return claim
	}
	for i := len(name) - 1; i > 0; i-- {
		if inner, ok := claims[name[:i]].(map[string]any); ok && name[i] == '.' {
			if claim := findClaim(inner, name[i+1:]); claim != nil {
				return claim
			}
		}
	}
	return nil
}

// claimText formats a claim as a field value, or returns "" if the token lacks it. List elements are separated by
// commas. Values other than strings are written as JSON.
func claimText(claim any) string {
	list, isList := flatList(claim)
	if !isList {
		return escapeClaim(plainText(claim), false)
	}
	elements := make([]string, len(list))
	for i, element := range list {
		elements[i] = escapeClaim(plainText(element), true)
	}
	return strings.Join(elements, ",")
}

// flatList returns the elements of a list that holds neither lists nor objects.
func flatList(claim any) ([]any, bool) {
	list, isList := claim.([]any)
	return list, isList && !slices.ContainsFunc(list, isNested)
}

func isNested(claim any) bool {
	switch claim.(type) {
	case []any, map[string]any:
		return true
	}
	return false
}

func plainText(claim any) string {
	if text, ok := claim.(string); ok || claim == nil {
		return text
	}
	text, _ := json.Marshal(claim) // cannot fail, because the value was decoded from JSON
	return string(text)
}

// escapeClaim percent-encodes (RFC 3986, section 2.1) the bytes that would be lost in a header field or misread by a
// backend: control characters, leading and trailing spaces, commas within a list element, and a "%" that looks like an
// escape. So different claims stay different: "admin " is not "admin", and the group "a,admins" is not two groups.
func escapeClaim(s string, element bool) string {
	first, end := len(s)-len(strings.TrimLeftFunc(s, unicode.IsSpace)), len(strings.TrimRightFunc(s, unicode.IsSpace))
	b := make([]byte, 0, len(s))
	for i, c := range []byte(s) {
		isOuterSpace := i < first || i >= end
		isControl := c < ' ' || c == 0x7f
		splitsElement := c == ',' && element
		looksEscaped := c == '%' && beginsWithHexByte(s[i+1:])
		switch {
		case isOuterSpace, isControl, splitsElement, looksEscaped:
			b = fmt.Appendf(b, "%%%02X", c)
		default:
			b = append(b, c)
		}
	}
	return string(b)
}

func beginsWithHexByte(s string) bool {
	return len(s) >= 2 && strings.Trim(s[:2], "0123456789abcdefABCDEF") == ""
}
