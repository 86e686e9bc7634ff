package httpfield

import (
	"iter"
	"net/textproto"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/urlquery"
)

// Part says where in a request to look for a named value: in the header, the cookies or the query.
type Part uint8

// The parts.
const (
	InHeader Part = iota
	InCookie
	InQuery
	InQueryWithSemicolons // the query, split at ";" as well as "&", as some backends do
)

// Values finds the header fields, cookies or query parameters with the given name, depending on p. It calls the
// callback with each value. h and target are the request's header and target. Query values are not decoded.
//
// It also finds spellings that only some backends accept, such as X_User for X-User. For those, the callback's "exact"
// argument is false.
func (p Part) Values(h []h1.Field, target, name string, see func(value string, exact bool)) {
	switch p {
	case InHeader:
		for i := range h {
			if SameName(h[i].Name, name) {
				see(h[i].Value, EqualFold(h[i].Name, name))
			}
		}
	case InCookie:
		for c := range Cookies(h) {
			if c.Name == name {
				see(c.Value, true)
			}
		}
	default:
		_, query, _ := strings.Cut(target, "?")
		for parameter := range urlquery.Parameters(query, p == InQueryWithSemicolons) {
			if differences, ok := parameter.HasName(name); ok {
				see(parameter.Value, differences == 0)
			}
		}
	}
}

// Cookie is a cookie of a request.
type Cookie struct {
	Text        string // the whole name=value pair, without leading spaces
	Name, Value string // both trimmed; Value also has its surrounding quotes removed
}

// Cookies returns the cookies in all Cookie fields of a request.
func Cookies(h []h1.Field) iter.Seq[Cookie] {
	return func(yield func(Cookie) bool) {
		for i := range h {
			if !EqualFold(h[i].Name, "cookie") {
				continue
			}
			for list := h[i].Value; list != ""; {
				var pair string
				pair, list, _ = strings.Cut(list, ";")
				if !yield(parseCookie(pair)) {
					return
				}
			}
		}
	}
}

func parseCookie(pair string) Cookie {
	for pair != "" && (pair[0] == ' ' || pair[0] == '\t') {
		pair = pair[1:]
	}
	name, value, _ := strings.Cut(pair, "=")
	value = textproto.TrimString(value)
	if len(value) > 1 && value[0] == '"' && value[len(value)-1] == '"' {
		value = value[1 : len(value)-1]
	}
	return Cookie{pair, textproto.TrimString(name), value}
}

// FirstCookie returns the first value of a cookie, or "".
func FirstCookie(h []h1.Field, name string) string {
	for c := range Cookies(h) {
		if c.Name == name {
			return c.Value
		}
	}
	return ""
}
