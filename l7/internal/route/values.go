package route

import (
	"net/url"
	"strings"

	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
)

// valueReading describes how a backend reads header fields and query parameters that
// occur several times.
type valueReading struct {
	uses       occurrence
	semicolons bool // ";" separates parameters, as "&" does (HTML 4.01, appendix B.2.2)
}

// occurrence is the value that a backend uses if there are several with the same name.
type occurrence uint8

const (
	anyValue   occurrence = iota // Express makes a list of them
	firstValue                   // Java servlets and Go
	lastValue                    // PHP, Rails and Django
)

var (
	withAmpersands = []valueReading{{firstValue, false}, {lastValue, false}}
	withSemicolons = []valueReading{{firstValue, false}, {lastValue, false}, {anyValue, true}, {firstValue, true}, {lastValue, true}}
)

// valueReadings returns the readings to compare with the zero value, which selects the
// route.
func valueReadings(query string) []valueReading {
	if strings.Contains(query, ";") {
		return withSemicolons
	}
	return withAmpersands
}

// comparesValues reports whether there are conditions on fields or parameters.
func (m *matcher) comparesValues() bool {
	return len(m.fields)+len(m.query) > 0 || m.not != nil && m.not.comparesValues()
}

// matchFields reports whether a request has all fields of a route.
func (m *matcher) matchFields(k *lookup) bool {
	for i := range m.fields {
		if !k.values.hasField(k.session.Request.Header, &m.fields[i]) {
			return false
		}
	}
	return true
}

func (v valueReading) hasField(h l7.Header, want *l7.Field) (found bool) {
	for i := range h {
		if len(h[i].Name) != len(want.Name) || !httpfield.EqualFold(h[i].Name, want.Name) {
			continue
		}
		found = h[i].Value == want.Value
		if v.isDecided(found) {
			return found
		}
	}
	return found
}

// matchQuery reports whether a request has all parameters of a route.
func (m *matcher) matchQuery(k *lookup) bool {
	for i := range m.query {
		if !k.values.hasParameter(k.session.Request.Query(), &m.query[i]) {
			return false
		}
	}
	return true
}

func (v valueReading) hasParameter(query string, want *l7.Field) (found bool) {
	for query != "" {
		var name, value string
		if name, value, query = v.parameter(query); name != want.Name {
			continue
		}
		found = value == want.Value
		if v.isDecided(found) {
			return found
		}
	}
	return found
}

// isDecided reports whether later values with the same name do not matter. found: this
// value matches.
func (v valueReading) isDecided(found bool) bool {
	return v.uses == firstValue || v.uses == anyValue && found
}

// parameter returns the first parameter of a raw query, decoded, and the rest of the
// query. It removes spaces before the name, as PHP does.
func (v valueReading) parameter(query string) (name, value, rest string) {
	pair, rest, _ := strings.Cut(query, "&")
	if v.semicolons {
		if i := strings.IndexByte(pair, ';'); i >= 0 {
			pair, rest = pair[:i], query[i+1:]
		}
	}
	name, value, _ = strings.Cut(pair, "=")
	return strings.TrimLeft(decodeQuery(name), " "), decodeQuery(value), rest
}

func decodeQuery(s string) string {
	if !strings.ContainsAny(s, "%+") {
		return s
	}
	if u, err := url.QueryUnescape(s); err == nil {
		return u
	}
	return s
}
