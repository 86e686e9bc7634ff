package httpfield

import (
	"strings"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

// ReplaceCookie returns the fields with another value in every cookie of this name, or without these cookies if value is "".
// It never changes h, and copies it only if there is such a cookie.
func ReplaceCookie(h []h1.Field, name, value string) []h1.Field {
	isPresent := false
	InCookie.Values(h, "", name, func(string, bool) { isPresent = true })
	if !isPresent {
		return h
	}
	out := make([]h1.Field, 0, cap(h))
	for i, f := range h {
		if !EqualFold(f.Name, "cookie") {
			out = append(out, f)
			continue
		}
		var pairs []string
		for c := range Cookies(h[i : i+1]) {
			if c.Name != name {
				pairs = append(pairs, c.Text)
			} else if value != "" {
				pairs = append(pairs, name+"="+value)
			}
		}
		if pairs != nil {
			out = append(out, h1.Field{Name: f.Name, Value: strings.Join(pairs, "; ")})
		}
	}
	return out
}
