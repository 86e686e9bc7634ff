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

// Spelling is a set of the ways in which a parameter's name differs from another name. Each way is ignored by
// different backends. Zero means that the names are equal.
type Spelling uint8

// The ways in which names differ.
const (
	OtherCase Spelling = 1 << iota // ASP.NET reads DEBUG as debug
	Subscript                      // PHP, Rails and Express read debug[] and debug[x] as debug
	Mangled                        // PHP skips leading spaces, ends a name at a zero byte, and reads a.b as a_b
)

// HasName reports whether at least some backends read the parameter's decoded name as name. If so, it also returns the
// differences that such a backend has to ignore. It does not allocate.
func (p Parameter) HasName(name string) (differences Spelling, ok bool) {
	rest := name
	for text := p.Name; text != ""; {
		c, size := FirstByte(text)
		text = text[size:]
		switch {
		case rest != "" && c == rest[0]:
		case c == ' ' && len(rest) == len(name):
			differences |= Mangled
			continue
		case c == 0:
			return differences | Mangled, rest == ""
		case rest == "":
			return differences | Subscript, c == '['
		case lower(c) == lower(rest[0]):
			differences |= OtherCase
		case isUnderscoreInPHP(c) && isUnderscoreInPHP(rest[0]):
			differences |= Mangled
		default:
			return 0, false
		}
		rest = rest[1:]
	}
	return differences, rest == ""
}

func isUnderscoreInPHP(c byte) bool { return strings.IndexByte("_. [", c) >= 0 }

func lower(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c | 0x20
	}
	return c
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

func hexDigit(c byte) int { return strings.IndexByte("0123456789abcdef", lower(c)) }
