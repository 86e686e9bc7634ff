// Package urlquery splits and decodes the query of a request. Conditions, placeholders, limits, the cache and the log
// all use it, so that a client cannot craft a query that they interpret differently.
//
// It follows the WHATWG URL standard, section 5.1: "+" is a space, and a "%" that begins no escape stands for itself.
// Package net/url rejects such a text, but most backends decode the rest of it.
package urlquery

import (
	"iter"
	"slices"
	"strings"
	"unsafe"
)

// Parameter is a part of a query. Its texts are not decoded.
type Parameter struct {
	Text        string // the whole parameter, such as "page=2"
	Name, Value string // the parts of Text before and after its first "="
}

// Parameters splits a query at "&" and yields each part, including empty ones. If the second argument is true, it also
// splits at ";", as some backends do (HTML 4.01, appendix B.2.2).
func Parameters(query string, semicolons bool) iter.Seq[Parameter] {
	return func(yield func(Parameter) bool) {
		separators := "&"
		if semicolons {
			separators = "&;"
		}
		for at := 0; at <= len(query); {
			text := query[at:]
			if end := strings.IndexAny(text, separators); end >= 0 {
				text = text[:end]
			}
			name, value, _ := strings.Cut(text, "=")
			if !yield(Parameter{text, name, value}) {
				return
			}
			at += len(text) + 1
		}
	}
}

// HasName compares the parameter's decoded name with name, without allocating. The first result says whether at least
// some backends would see a match, and the second whether all would. The two can differ because PHP ignores leading
// spaces: only some backends read "+a" as "a".
func (p Parameter) HasName(name string) (some, all bool) {
	matched, padded := 0, false
	for text := p.Name; text != ""; {
		c, size := FirstByte(text)
		text = text[size:]
		switch {
		case matched < len(name) && c == name[matched]:
			matched++
		case matched == 0 && c == ' ':
			padded = true
		default:
			return false, false
		}
	}
	return matched == len(name), matched == len(name) && !padded
}

// Decode decodes a name or a value. It allocates only if the text has a "%" or a "+".
func Decode(text string) string { return DecodeIn(nil, text) }

// DecodeIn is like Decode, but decodes into the given buffer, and allocates only if the buffer is too small. The result
// is valid until the buffer is overwritten.
func DecodeIn(memory []byte, text string) string {
	if !strings.Contains(text, "%") && !strings.Contains(text, "+") {
		return text
	}
	b := slices.Grow(memory[:0], len(text))
	for text != "" {
		c, size := FirstByte(text)
		b, text = append(b, c), text[size:]
	}
	return unsafe.String(&b[0], len(b))
}

// FirstByte decodes the first byte of text, which must not be empty. It also returns the number of input bytes
// consumed, such as 3 for "%20".
func FirstByte(text string) (c byte, size int) {
	c = text[0]
	switch {
	case c == '+':
		return ' ', 1
	case c == '%' && len(text) >= 3:
		if high, low := hexDigit(text[1]), hexDigit(text[2]); high >= 0 && low >= 0 {
			return byte(high<<4 | low), 3
		}
	}
	return c, 1
}

func hexDigit(c byte) int {
	if 'A' <= c && c <= 'F' {
		c |= 0x20
	}
	return strings.IndexByte("0123456789abcdef", c)
}
