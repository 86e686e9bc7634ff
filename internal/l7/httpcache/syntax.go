package httpcache

import (
	"iter"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

// tokenByte marks the bytes of a token (RFC 9110 section 5.6.2).
var tokenByte = func() (t [256]bool) {
	for c := byte('0'); c <= 'z'; c++ {
		t[c] = isDigit(c) || isLower(lowerByte(c))
	}
	for _, c := range "!#$%&'*+-.^_`|~" {
		t[c] = true
	}
	return t
}()

// cutToken splits s after its leading token, which may be empty.
func cutToken(s string) (token, rest string) {
	n := 0
	for n < len(s) && tokenByte[s[n]] {
		n++
	}
	return s[:n], s[n:]
}

// quotedEnd returns the index after the closing quote in s, or -1 if there is none. s must begin with a quote.
func quotedEnd(s string) int {
	for i := 1; i < len(s); i++ {
		switch s[i] {
		case '\\':
			i++
		case '"':
			return i + 1
		}
	}
	return -1
}

// members returns the members of a comma-separated list (RFC 9110 section 5.6.1), trimmed and including empty ones.
// Commas in quoted strings do not separate members. An unclosed quote is treated as an ordinary byte, so that it cannot
// hide the members after it.
func members(list string) iter.Seq[string] {
	return func(yield func(string) bool) {
		from, quotes := 0, true
		for i := 0; i < len(list); i++ {
			switch {
			case list[i] == ',':
				if !yield(trimSpace(list[from:i])) {
					return
				}
				from = i + 1
			case list[i] == '"' && quotes:
				// Skip the quoted string. If it has no closing quote, treat all later quotes as ordinary bytes too.
				// That avoids scanning the rest of the list again for each of them.
				n := quotedEnd(list[i:])
				quotes = n > 0
				if quotes {
					i += n - 1
				}
			}
		}
		yield(trimSpace(list[from:]))
	}
}

// hasMember reports whether a comma-separated list contains the given name, ignoring case.
func hasMember(list, name string) bool {
	for member := range members(list) {
		if equalFold(member, name) {
			return true
		}
	}
	return false
}

// trimSpace removes optional whitespace (RFC 9110 section 5.6.3) on both sides.
func trimSpace(s string) string {
	for s != "" && (s[0] == ' ' || s[0] == '\t') {
		s = s[1:]
	}
	for s != "" && (s[len(s)-1] == ' ' || s[len(s)-1] == '\t') {
		s = s[:len(s)-1]
	}
	return s
}

// equalFold reports whether two names are equal apart from the case of ASCII letters.
func equalFold(a, b string) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range len(a) {
		if a[i] != b[i] && (lowerByte(a[i]) != lowerByte(b[i])) {
			return false
		}
	}
	return true
}

func hasPrefixFold(s, prefix string) bool {
	return len(s) >= len(prefix) && equalFold(s[:len(prefix)], prefix)
}

func hasSuffixFold(s, suffix string) bool {
	return len(s) >= len(suffix) && equalFold(s[len(s)-len(suffix):], suffix)
}

func lowerByte(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c | 0x20
	}
	return c
}

// beginsWithOneOf reports whether the first letter of name is one of letters. This cheap test rules out most field
// names without a full comparison.
func beginsWithOneOf(name, letters string) bool {
	return name != "" && strings.IndexByte(letters, lowerByte(name[0])) >= 0
}

// appendLower appends s with ASCII letters in lower case.
func appendLower(dst []byte, s string) []byte {
	for i := range len(s) {
		dst = append(dst, lowerByte(s[i]))
	}
	return dst
}

// maxSeconds is the cap on values such as max-age (RFC 9111 section 1.2.2).
const maxSeconds = 1<<31 - 1

// parseSeconds parses a decimal number of seconds, and caps it at maxSeconds.
func parseSeconds(s string) (seconds int32, ok bool) {
	var n int64
	for i := range len(s) {
		if s[i] < '0' || '9' < s[i] {
			return 0, false
		}
		n = min(10*n+int64(s[i]-'0'), maxSeconds)
	}
	return int32(n), s != ""
}

// lookup returns the first value of a field and whether there is one.
func lookup(fields []h1.Field, name string) (string, bool) {
	for i := range fields {
		if equalFold(fields[i].Name, name) {
			return fields[i].Value, true
		}
	}
	return "", false
}

// joined returns all values of a field as one list. It allocates when there are
// several lines.
func joined(fields []h1.Field, name string) string {
	list, lines := "", 0
	for i := range fields {
		if equalFold(fields[i].Name, name) {
			lines++
			if lines == 1 {
				list = fields[i].Value
			} else {
				list = strings.Join([]string{list, fields[i].Value}, ",")
			}
		}
	}
	return list
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }
func isLower(c byte) bool { return 'a' <= c && c <= 'z' }
