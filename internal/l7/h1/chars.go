package h1

import (
	"encoding/binary"
	"math/bits"
	"unsafe"
)

// These bits say where a byte may occur. The parser rejects any other byte in that place.
const (
	inToken      = 1 << iota // RFC 9110 section 5.6.2: methods and field names
	isUnderscore             // "_"; request fields with it in their name may be dropped, see Request.Fields
	inPath                   // request target up to "?", without "%"
	inQuery                  // request target after "?"
	inHost                   // host name
	inText                   // field values, reason phrases, chunk extensions
	isHex
)

// class maps each byte to the places where it may occur.
//
// Targets may contain all visible ASCII characters but "#". RFC 3986 allows fewer, but
// browsers send quotes, pipes and brackets in queries. "#" and bytes above 0x7e are
// rejected, because backends interpret them differently.
var class = func() (t [256]uint8) {
	for c := range 256 {
		b := byte(c)
		alnum := '0' <= b && b <= '9' || 'a' <= b|0x20 && b|0x20 <= 'z'
		if alnum || contains("!#$%&'*+-.^_`|~", b) {
			t[c] |= inToken
		}
		if b == '_' {
			t[c] |= isUnderscore
		}
		if b > ' ' && b < 0x7f && b != '#' {
			t[c] |= inQuery
			if b != '?' && b != '%' {
				t[c] |= inPath
			}
		}
		if alnum || contains("-._~!$&'()*+;=", b) { // RFC 3986 section 3.2.2, without "," and escapes
			t[c] |= inHost
		}
		if b >= ' ' && b != 0x7f || b == '\t' {
			t[c] |= inText
		}
		if '0' <= b && b <= '9' || 'a' <= b|0x20 && b|0x20 <= 'f' {
			t[c] |= isHex
		}
	}
	return t
}()

func contains(set string, b byte) bool {
	for i := range len(set) {
		if set[i] == b {
			return true
		}
	}
	return false
}

// textEnd returns the index of the first control character in b at or after i, or len(b) if there is none. HTAB does
// not count as a control character.
//
// For speed, it tests eight bytes at once as a uint64. Subtracting 0x20 sets the top bit of a byte below 0x20, and
// adding 1 sets the top bit of 0x7f. This test has false positives, so each hit is confirmed in the class table.
func textEnd(b []byte, i int) int {
	const each = 0x0101010101010101
	for i+8 <= len(b) {
		x := binary.LittleEndian.Uint64(b[i:])
		suspects := ((x - 0x20*each) | (x + each)) &^ x & (0x80 * each)
		if suspects == 0 {
			i += 8
			continue
		}
		i += bits.TrailingZeros64(suspects) / 8
		if class[b[i]]&inText == 0 {
			return i
		}
		i++
	}
	for i < len(b) && class[b[i]]&inText != 0 {
		i++
	}
	return i
}

// fold compares two strings, ignoring case. The first must be an HTTP token, and the second must consist of lower-case
// letters and hyphens. Lowering with |0x20 is safe, because it turns no other token character into a letter or a
// hyphen.
func fold(token, lower string) bool {
	if len(token) != len(lower) {
		return false
	}
	for i := range len(lower) {
		if token[i]|0x20 != lower[i] {
			return false
		}
	}
	return true
}

func hasPrefixFold(s, lower string) bool {
	return len(s) >= len(lower) && fold(s[:len(lower)], lower)
}

// view returns b as a string without a copy. The string changes with b.
func view(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

func isBlank(b byte) bool { return b == ' ' || b == '\t' }

// trim removes spaces and tabs around s.
func trim(s string) string {
	for len(s) > 0 && isBlank(s[0]) {
		s = s[1:]
	}
	for len(s) > 0 && isBlank(s[len(s)-1]) {
		s = s[:len(s)-1]
	}
	return s
}

// nextElement splits the first element off a comma-separated list.
func nextElement(list string) (element, rest string, more bool) {
	for i := range len(list) {
		if list[i] == ',' {
			return trim(list[:i]), list[i+1:], true
		}
	}
	return trim(list), "", false
}
