package placeholder

import (
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/urlquery"
)

// byteSet marks the bytes that need no escaping at a destination.
type byteSet [256]bool

// visibleExcept returns the set of visible ASCII characters that are not in others.
func visibleExcept(others string) (s byteSet) {
	for c := byte('!'); c <= '~'; c++ {
		s[c] = strings.IndexByte(others, c) < 0
	}
	return s
}

// punctuation is all ASCII punctuation except "-", "." and "_".
const punctuation = "!\"#$%&'()*+,/:;<=>?@[\\]^`{|}~"

var (
	inLabel = visibleExcept(punctuation)
	// The bytes that need no escaping within one path segment or query value.
	inComponent = visibleExcept(strings.NewReplacer("~", "", ":", "", "@", "").Replace(punctuation))
	// The bytes that need no escaping when text captured from the path is inserted into a query.
	inEncoded = visibleExcept(strings.NewReplacer("~", "", "%", "", "/", "").Replace(punctuation))
	inPath    = visibleExcept(`?#\`)
	inQuery   = visibleExcept("#")
	inCookie  = visibleExcept(`;,"\`) // RFC 6265, section 4.1.1
	inField   = func() (s byteSet) {  // RFC 9110, section 5.5
		for c := range s {
			s[c] = c >= ' ' && c != 0x7f || c == '\t'
		}
		return s
	}()
)

// Append escapes text, the value of placeholder p, and appends it to dst. It percent-encodes the bytes that have a
// special meaning at the template's destination. If text comes from a query parameter, do not decode it first: Append
// does that itself.
func (t *Template) Append(dst []byte, p *Part, kind Kind, text string) []byte {
	const hex = "0123456789ABCDEF"
	kept := t.Use.keeps(p, kind)
	// Copy the leading bytes that need no escaping in one go. Usually that is the whole text.
	plain := 0
	if kept != nil && kind != Parameter && t.Use.Into != Replacement {
		for plain < len(text) && kept[text[plain]] {
			plain++
		}
	}
	dst = append(dst, text[:plain]...)
	for text = text[plain:]; text != ""; {
		c, size := text[0], 1
		// Decode percent escapes in query parameters. Do the same for a cookie in a hash key, because backends such as
		// PHP and Express treat the encoded and decoded forms as the same cookie.
		if kind == Parameter || kind == Cookie && t.Use.Into == Key && c == '%' {
			c, size = urlquery.FirstByte(text)
		}
		text = text[size:]
		switch {
		case kept != nil && !kept[c]:
			dst = append(dst, '%', hex[c>>4], hex[c&15])
		case c == '$' && t.Use.Into == Replacement:
			dst = append(dst, '$', '$')
		default:
			dst = append(dst, c)
		}
	}
	return dst
}

// keeps returns the set of bytes that may stay unescaped. A nil result means that nothing is escaped.
func (u Use) keeps(p *Part, kind Kind) *byteSet {
	switch u.Into {
	case RequestField, ResponseField:
		if !isCookieField(u.Field) || kind == Header && u.Into == RequestField && p.copiesCookies() {
			return &inField
		}
		return &inCookie
	case BackendHost, RedirectHost:
		if kind == Host || kind == Authority || kind == Backend { // keep IPv6 brackets and the colon before a port
			return &inField
		}
		return &inLabel
	case PlainText: // escape control characters, which a terminal would interpret
		return &inField
	case Key, LogField:
		return nil
	}
	switch {
	case !p.InQuery && (kind == Path || kind == Group):
		return &inPath
	case kind == Group:
		return &inEncoded
	case kind == Query && (strings.HasSuffix(p.Before, "?") || strings.HasSuffix(p.Before, "&")):
		return &inQuery
	}
	return &inComponent
}

// copiesCookies reports whether every header that p reads is Cookie or Set-Cookie. Such a placeholder copies a whole
// cookie header, so the semicolons in its value must stay unescaped.
func (p *Part) copiesCookies() bool {
	return !slices.ContainsFunc(p.OneOf, func(v Value) bool { return v.Kind == Header && !isCookieField(v.Name) })
}

func isCookieField(name string) bool {
	return (len(name) == 6 || len(name) == 10) && (strings.EqualFold(name, "cookie") || strings.EqualFold(name, "set-cookie"))
}
