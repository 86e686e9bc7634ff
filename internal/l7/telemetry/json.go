package telemetry

import (
	"encoding/binary"
	"unicode/utf8"
	"unsafe"
)

// appendMember appends key and s as a JSON string, or nothing if s is empty.
func appendMember(dst []byte, key, s string) []byte {
	if s == "" {
		return dst
	}
	dst = append(append(dst, key...), '"')
	dst = appendEscaped(dst, cutText(s, maxText))
	return append(dst, '"')
}

// cutText returns at most the first n bytes of s. The cut may split a character.
func cutText(s string, n int) string { return s[:min(n, len(s))] }

// appendEscaped appends the contents of a JSON string. It escapes quotes, backslashes,
// control characters and invalid UTF-8.
func appendEscaped(dst []byte, s string) []byte {
	if isPlainText(s) {
		return append(dst, s...)
	}
	const hex = "0123456789abcdef"
	from := 0
	for i := 0; i < len(s); {
		c := s[i]
		if isPlainByte[c] {
			i++
			continue
		}
		r, size := utf8.DecodeRuneInString(s[i:])
		if c >= utf8.RuneSelf && size > 1 && r != '\u2028' && r != '\u2029' {
			i += size
			continue
		}
		dst = append(dst, s[from:i]...)
		switch {
		case c == '"' || c == '\\':
			dst = append(dst, '\\', c)
		case c < utf8.RuneSelf:
			dst = append(dst, '\\', 'u', '0', '0', hex[c>>4], hex[c&15])
		case size == 1:
			dst = append(dst, `\ufffd`...)
		default: // line separators, which end a line in JavaScript
			dst = append(dst, `\u202`...)
			dst = append(dst, hex[r&15])
		}
		i += size
		from = i
	}
	return append(dst, s[from:]...)
}

// isPlainText reports whether s can go into a JSON string without escaping. It checks eight bytes at a time.
func isPlainText(s string) bool {
	const each = 0x0101010101010101
	b := unsafe.Slice(unsafe.StringData(s), len(s))
	for ; len(b) >= 8; b = b[8:] {
		x := binary.LittleEndian.Uint64(b)
		quote, slash := x^'"'*each, x^'\\'*each
		special := x | (x - 0x20*each) | (x + each) | (quote - each) | (slash - each)
		if special&(0x80*each) != 0 {
			return false
		}
	}
	for _, c := range b {
		if !isPlainByte[c] {
			return false
		}
	}
	return true
}

// isPlainByte marks the ASCII characters that need no escape in a JSON string.
var isPlainByte = func() (t [256]bool) {
	for c := ' '; c < 0x7f; c++ {
		t[c] = c != '"' && c != '\\'
	}
	return t
}()

const (
	maxText    = 2 << 10 // bytes of each text from the client; the rest is omitted
	maxMessage = 512     // bytes of an error
)
