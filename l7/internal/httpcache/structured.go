package httpcache

import (
	"encoding/base64"
	"net/url"
	"strings"
	"unicode/utf8"
)

// value is a bare item of a structured field (RFC 9651 section 3.3).
type value struct {
	kind   valueKind
	number int64  // of an integer or a date; 1 of the boolean ?1
	text   string // of a string without its escapes, of a token; other kinds as received
}

type valueKind uint8

const (
	kindInteger valueKind = iota + 1
	kindDecimal
	kindString
	kindToken
	kindBytes
	kindBoolean
	kindDate
	kindDisplay
	kindInnerList // has neither number nor text
)

// structured is the rest of a structured field that is being parsed. Its methods
// report false at the first error; the field is then invalid as a whole (RFC 9651
// section 4.2).
type structured struct{ rest string }

// parseDictionary calls member for each member in order, which includes those that a
// later one of the same key replaces. Parameters are checked and ignored.
func parseDictionary(text string, member func(key string, v value)) bool {
	p := structured{strings.Trim(text, " ")}
	for p.rest != "" {
		key, ok := p.key()
		if !ok {
			return false
		}
		v := value{kind: kindBoolean, number: 1}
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

// parseList calls member for each member in order.
func parseList(text string, member func(v value)) bool {
	p := structured{strings.Trim(text, " ")}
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

// comma consumes the separator of two members. It fails if there is none, and at a
// comma without a member behind it.
func (p *structured) comma() bool {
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

func (p *structured) skip(c byte) bool {
	if p.rest == "" || p.rest[0] != c {
		return false
	}
	p.rest = p.rest[1:]
	return true
}

// take consumes the first n bytes.
func (p *structured) take(n int) string {
	taken := p.rest[:n]
	p.rest = p.rest[n:]
	return taken
}

func (p *structured) key() (string, bool) {
	n := 0
	for n < len(p.rest) && (isLower(p.rest[n]) || p.rest[n] == '*' ||
		n > 0 && (isDigit(p.rest[n]) || strings.IndexByte("_-.", p.rest[n]) >= 0)) {
		n++
	}
	return p.take(n), n > 0
}

func (p *structured) itemOrList() (value, bool) {
	if !p.skip('(') {
		v, ok := p.bareItem()
		return v, ok && p.parameters()
	}
	for {
		p.rest = strings.TrimLeft(p.rest, " ")
		if p.skip(')') {
			return value{kind: kindInnerList}, p.parameters()
		}
		if _, ok := p.bareItem(); !ok || !p.parameters() {
			return value{}, false
		}
		if p.rest == "" || p.rest[0] != ' ' && p.rest[0] != ')' {
			return value{}, false
		}
	}
}

func (p *structured) parameters() bool {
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

func (p *structured) bareItem() (value, bool) {
	if p.rest == "" {
		return value{}, false
	}
	switch c := p.rest[0]; {
	case c == '-' || isDigit(c):
		return p.numeral()
	case c == '"':
		return p.quoted()
	case c == '*' || isLower(lowerByte(c)):
		n := 1
		for n < len(p.rest) && (tokenByte[p.rest[n]] || p.rest[n] == ':' || p.rest[n] == '/') {
			n++
		}
		return value{kind: kindToken, text: p.take(n)}, true
	case c == ':':
		return p.bytes()
	case c == '?':
		if len(p.rest) < 2 || p.rest[1] != '0' && p.rest[1] != '1' {
			return value{}, false
		}
		return value{kind: kindBoolean, number: int64(p.take(2)[1] - '0')}, true
	case c == '@':
		p.rest = p.rest[1:]
		v, ok := p.numeral()
		ok = ok && v.kind == kindInteger
		v.kind = kindDate
		return v, ok
	case c == '%':
		return p.display()
	}
	return value{}, false
}

// numeral reads an integer of up to 15 digits, or a decimal of up to 12 digits before
// the point and 3 behind it (RFC 9651 section 4.2.4).
func (p *structured) numeral() (value, bool) {
	negative := p.skip('-')
	n, digits := int64(0), 0
	for digits < len(p.rest) && digits < 16 && isDigit(p.rest[digits]) {
		n = 10*n + int64(p.rest[digits]-'0')
		digits++
	}
	if digits == 0 || digits > 15 {
		return value{}, false
	}
	p.take(digits)
	if negative {
		n = -n
	}
	if !p.skip('.') {
		return value{kind: kindInteger, number: n}, true
	}
	fraction := 0
	for fraction < len(p.rest) && isDigit(p.rest[fraction]) {
		fraction++
	}
	if digits > 12 || fraction == 0 || fraction > 3 {
		return value{}, false
	}
	p.take(fraction)
	return value{kind: kindDecimal, number: n}, true
}

func (p *structured) quoted() (value, bool) {
	n := quotedEnd(p.rest)
	if n < 0 {
		return value{}, false
	}
	text := p.take(n)[1 : n-1]
	escaped := false
	for i := 0; i < len(text); i++ {
		if text[i] < 0x20 || text[i] > 0x7e {
			return value{}, false
		}
		if text[i] == '\\' {
			escaped = true
			if i++; text[i] != '"' && text[i] != '\\' {
				return value{}, false
			}
		}
	}
	if escaped {
		text = unescape(text)
	}
	return value{kind: kindString, text: text}, true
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

func (p *structured) bytes() (value, bool) {
	n := strings.IndexByte(p.rest[1:], ':')
	if n < 0 {
		return value{}, false
	}
	text := p.take(n + 2)[1 : n+1]
	_, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(text, "="))
	return value{kind: kindBytes, text: text}, err == nil
}

func (p *structured) display() (value, bool) {
	if len(p.rest) < 3 || p.rest[1] != '"' {
		return value{}, false
	}
	n := strings.IndexByte(p.rest[2:], '"')
	if n < 0 {
		return value{}, false
	}
	text := p.take(n + 3)[2 : n+2]
	for i := range len(text) {
		if text[i] < 0x20 || text[i] > 0x7e || text[i] == '%' && (i+2 >= len(text) || !isHex(text[i+1]) || !isHex(text[i+2])) {
			return value{}, false
		}
	}
	decoded, err := url.PathUnescape(text)
	return value{kind: kindDisplay, text: text}, err == nil && utf8.ValidString(decoded)
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }
func isLower(c byte) bool { return 'a' <= c && c <= 'z' }
func isHex(c byte) bool   { return isDigit(c) || 'a' <= c && c <= 'f' }
