// Package structured parses the values of newer HTTP fields, such as Priority and CDN-Cache-Control, which share one
// syntax (RFC 9651). It reports the members to a function, so that usual values need no allocation:
//
//	valid := structured.ParseDictionary("u=1, i", func(key string, v structured.Value) { ... })
package structured

import (
	"encoding/base64"
	"net/url"
	"strings"
	"unicode/utf8"
)

// Value is a bare item of a structured field (RFC 9651 section 3.3).
type Value struct {
	Kind   Kind
	Number int64  // the value of an integer or a date; 1 for the boolean ?1
	Text   string // an unescaped string or a token; other kinds appear as received
}

// Kind is the type of a Value.
type Kind uint8

// The kinds.
const (
	Integer Kind = iota + 1
	Decimal
	String
	Token
	Bytes
	Boolean
	Date
	Display
	InnerList // has neither number nor text
)

// parser holds the unparsed remainder of a structured field. Its methods report false at the first error; the field is
// then invalid as a whole (RFC 9651 section 4.2).
type parser struct{ rest string }

// ParseDictionary passes each dictionary member to the callback, in order. A repeated key is passed each time, and the
// callback should keep the last value. A member's parameters are checked for syntax, but are not passed on.
func ParseDictionary(text string, member func(key string, v Value)) bool {
	p := parser{strings.Trim(text, " ")}
	for p.rest != "" {
		key, ok := p.key()
		if !ok {
			return false
		}
		v := Value{Kind: Boolean, Number: 1}
		if p.skip('=') {
			v, ok = p.itemOrList()
		} else {
			ok = p.parameters()
		}
		if !ok {
			return false
		}
		member(key, v)
		if !p.comma() {
			return false
		}
	}
	return true
}

// ParseList passes each list member to the callback, in order.
func ParseList(text string, member func(v Value)) bool {
	p := parser{strings.Trim(text, " ")}
	for p.rest != "" {
		v, ok := p.itemOrList()
		if !ok {
			return false
		}
		member(v)
		if !p.comma() {
			return false
		}
	}
	return true
}

// comma consumes the separator between two members. It fails if the comma is missing, or if no member follows it.
func (p *parser) comma() bool {
	p.rest = strings.TrimLeft(p.rest, " \t")
	if p.rest == "" {
		return true
	}
	if !p.skip(',') {
		return false
	}
	p.rest = strings.TrimLeft(p.rest, " \t")
	return p.rest != ""
}

func (p *parser) skip(c byte) bool {
	if p.rest == "" || p.rest[0] != c {
		return false
	}
	p.rest = p.rest[1:]
	return true
}

// take consumes the first n bytes.
func (p *parser) take(n int) string {
	taken := p.rest[:n]
	p.rest = p.rest[n:]
	return taken
}

func (p *parser) key() (string, bool) {
	n := 0
	for n < len(p.rest) && (isLower(p.rest[n]) || p.rest[n] == '*' ||
		n > 0 && (isDigit(p.rest[n]) || strings.IndexByte("_-.", p.rest[n]) >= 0)) {
		n++
	}
	return p.take(n), n > 0
}

func (p *parser) itemOrList() (Value, bool) {
	if !p.skip('(') {
		v, ok := p.bareItem()
		return v, ok && p.parameters()
	}
	for {
		p.rest = strings.TrimLeft(p.rest, " ")
		if p.skip(')') {
			return Value{Kind: InnerList}, p.parameters()
		}
		if _, ok := p.bareItem(); !ok || !p.parameters() {
			return Value{}, false
		}
		if p.rest == "" || p.rest[0] != ' ' && p.rest[0] != ')' {
			return Value{}, false
		}
	}
}

func (p *parser) parameters() bool {
	for p.skip(';') {
		p.rest = strings.TrimLeft(p.rest, " ")
		if _, ok := p.key(); !ok {
			return false
		}
		if p.skip('=') {
			if _, ok := p.bareItem(); !ok {
				return false
			}
		}
	}
	return true
}

func (p *parser) bareItem() (Value, bool) {
	if p.rest == "" {
		return Value{}, false
	}
	switch c := p.rest[0]; {
	case c == '-' || isDigit(c):
		return p.numeral()
	case c == '"':
		return p.quoted()
	case c == '*' || isLetter(c):
		n := 1
		for n < len(p.rest) && inToken(p.rest[n]) {
			n++
		}
		return Value{Kind: Token, Text: p.take(n)}, true
	case c == ':':
		return p.bytes()
	case c == '?':
		if len(p.rest) < 2 || p.rest[1] != '0' && p.rest[1] != '1' {
			return Value{}, false
		}
		return Value{Kind: Boolean, Number: int64(p.take(2)[1] - '0')}, true
	case c == '@':
		p.rest = p.rest[1:]
		v, ok := p.numeral()
		ok = ok && v.Kind == Integer
		v.Kind = Date
		return v, ok
	case c == '%':
		return p.display()
	}
	return Value{}, false
}

// numeral reads an integer of up to 15 digits, or a decimal of up to 12 digits before the point and 3 after it (RFC
// 9651 section 4.2.4).
func (p *parser) numeral() (Value, bool) {
	negative := p.skip('-')
	n, digits := int64(0), 0
	for digits < len(p.rest) && digits < 16 && isDigit(p.rest[digits]) {
		n = 10*n + int64(p.rest[digits]-'0')
		digits++
	}
	if digits == 0 || digits > 15 {
		return Value{}, false
	}
	p.take(digits)
	if negative {
		n = -n
	}
	if !p.skip('.') {
		return Value{Kind: Integer, Number: n}, true
	}
	fraction := 0
	for fraction < len(p.rest) && isDigit(p.rest[fraction]) {
		fraction++
	}
	if digits > 12 || fraction == 0 || fraction > 3 {
		return Value{}, false
	}
	p.take(fraction)
	return Value{Kind: Decimal, Number: n}, true
}

func (p *parser) quoted() (Value, bool) {
	escaped := false
	for i := 1; i < len(p.rest); i++ {
		switch c := p.rest[i]; {
		case c < 0x20 || c > 0x7e:
			return Value{}, false
		case c == '\\':
			escaped = true
			i++
			if i == len(p.rest) || p.rest[i] != '"' && p.rest[i] != '\\' {
				return Value{}, false
			}
		case c == '"':
			text := p.take(i + 1)[1:i]
			if escaped {
				text = unescape(text)
			}
			return Value{Kind: String, Text: text}, true
		}
	}
	return Value{}, false
}

func unescape(s string) string {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] == '\\' {
			i++
		}
		b.WriteByte(s[i])
	}
	return b.String()
}

func (p *parser) bytes() (Value, bool) {
	n := strings.IndexByte(p.rest[1:], ':')
	if n < 0 {
		return Value{}, false
	}
	text := p.take(n + 2)[1 : n+1]
	_, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(text, "="))
	return Value{Kind: Bytes, Text: text}, err == nil
}

func (p *parser) display() (Value, bool) {
	if len(p.rest) < 3 || p.rest[1] != '"' {
		return Value{}, false
	}
	n := strings.IndexByte(p.rest[2:], '"')
	if n < 0 {
		return Value{}, false
	}
	text := p.take(n + 3)[2 : n+2]
	for i := range len(text) {
		if text[i] < 0x20 || text[i] > 0x7e || text[i] == '%' && (i+2 >= len(text) || !isHex(text[i+1]) || !isHex(text[i+2])) {
			return Value{}, false
		}
	}
	decoded, err := url.PathUnescape(text)
	return Value{Kind: Display, Text: text}, err == nil && utf8.ValidString(decoded)
}

func isDigit(c byte) bool  { return '0' <= c && c <= '9' }
func isLower(c byte) bool  { return 'a' <= c && c <= 'z' }
func isHex(c byte) bool    { return isDigit(c) || 'a' <= c && c <= 'f' }
func isLetter(c byte) bool { return isLower(c) || 'A' <= c && c <= 'Z' }

func inToken(c byte) bool {
	return isLetter(c) || isDigit(c) || strings.IndexByte("!#$%&'*+-.^_`|~:/", c) >= 0
}
