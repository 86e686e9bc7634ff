package httpcache

import (
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/structured"
)

// directive is one member of a Cache-Control field (RFC 9111 section 5.2).
type directive struct {
	name  string // as received; names compare without case
	value string // without the quotes of a quoted string, escapes as received
	valid bool   // false if bytes that the grammar forbids follow the name or the value
}

// parseDirective parses one member of the list. For a malformed member, name is its leading token, which may be empty.
func parseDirective(member string) directive {
	name, value := cutToken(member)
	d := directive{name: name, valid: name != "" && value == ""}
	if len(value) < 2 || value[0] != '=' {
		return d
	}
	value = value[1:]
	if value[0] == '"' {
		if quotedEnd(value) == len(value) {
			d.value, d.valid = value[1:len(value)-1], name != ""
		}
		return d
	}
	token, after := cutToken(value)
	d.value, d.valid = token, name != "" && after == ""
	return d
}

// seconds returns the value as delta-seconds (RFC 9111 section 1.2.2).
func (d *directive) seconds() (int32, bool) {
	if !d.valid {
		return 0, false
	}
	return parseSeconds(d.value)
}

// control holds the parsed directives of a response's Cache-Control or CDN-Cache-Control. An absent duration, such as
// max-age, is stored as -1. A malformed duration is stored as 0, so that the response counts as stale (RFC 9111 section
// 4.2.1).
type control struct {
	noStore, noCache, private, public, mustUnderstand, immutable bool
	mustRevalidate, proxyRevalidate                              bool
	shared                                                       bool // the response has a valid s-maxage
	fields                                                       bool // no-cache or private has a list of field names

	maxAge, sharedMaxAge, staleRevalidate, staleError int32 // seconds
}

var noControl = control{maxAge: -1, sharedMaxAge: -1, staleRevalidate: -1, staleError: -1}

// readControl reads all Cache-Control lines. If a directive is repeated, the first one counts (RFC 9111 section 4.2.1).
func readControl(fields []h1.Field) control {
	c := noControl
	for i := range fields {
		if len(fields[i].Name) != len("cache-control") || !equalFold(fields[i].Name, "cache-control") {
			continue
		}
		for member := range members(fields[i].Value) {
			d := parseDirective(member)
			if t := c.time(d.name); t != nil {
				if *t < 0 {
					var valid bool
					*t, valid = d.seconds()
					c.shared = c.shared || valid && t == &c.sharedMaxAge
				}
				continue
			}
			c.set(&d, true)
		}
	}
	return c
}

// time returns the field of c that the named directive sets, or nil if the directive takes no seconds.
func (c *control) time(name string) *int32 {
	switch {
	case equalFold(name, "max-age"):
		return &c.maxAge
	case equalFold(name, "s-maxage"):
		return &c.sharedMaxAge
	case equalFold(name, "stale-while-revalidate"):
		return &c.staleRevalidate
	case equalFold(name, "stale-if-error"):
		return &c.staleError
	}
	return nil
}

// set applies a directive that takes no seconds. A malformed directive still counts if it restricts caching, such as
// no-store, but not if it permits something, such as public.
func (c *control) set(d *directive, on bool) {
	switch name := d.name; {
	case equalFold(name, "no-store"):
		c.noStore = on
	case equalFold(name, "no-cache"):
		c.qualify(&c.noCache, d, on)
	case equalFold(name, "private"):
		c.qualify(&c.private, d, on)
	case equalFold(name, "must-revalidate"):
		c.mustRevalidate = on
	case equalFold(name, "proxy-revalidate"):
		c.proxyRevalidate = on
	case !d.valid:
	case equalFold(name, "public"):
		c.public = on
	case equalFold(name, "must-understand"):
		c.mustUnderstand = on
	case equalFold(name, "immutable"):
		c.immutable = on
	}
}

// qualify applies no-cache or private. The directive covers the fields listed in its value, or the whole response if it
// lists none (RFC 9111 sections 5.2.2.4 and 5.2.2.7).
func (c *control) qualify(whole *bool, d *directive, on bool) {
	if on && d.valid && isFieldList(d.value) {
		c.fields = true
		return
	}
	*whole = on
}

// isFieldList reports whether s is a list of one or more field names.
func isFieldList(s string) bool {
	found := false
	for name := range members(s) {
		token, after := cutToken(name)
		if after != "" {
			return false
		}
		found = found || token != ""
	}
	return found
}

// targetedControl reads CDN-Cache-Control (RFC 9213), which replaces Cache-Control and Expires. It reports false when
// the field is absent, empty or not a valid dictionary.
func targetedControl(fields []h1.Field) (control, bool) {
	c := noControl
	empty, typed := true, true
	ok := structured.ParseDictionary(joined(fields, "cdn-cache-control"), func(key string, v structured.Value) {
		empty = false
		if t := c.time(key); t != nil {
			typed = typed && v.Kind == structured.Integer
			*t = int32(min(max(v.Number, 0), maxSeconds))
			c.shared = c.shared || v.Number >= 0 && t == &c.sharedMaxAge
			return
		}
		on := v.Kind != structured.Boolean || v.Number != 0
		c.set(&directive{name: key, value: v.Text, valid: true}, on)
	})
	return c, ok && typed && !empty
}
