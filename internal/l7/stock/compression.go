package stock

import (
	"strings"

	"github.com/cirque-lb/lb/l7"
)

// Compression is what the proxy knows about the filter compress. The first three methods let a folder do the filter's
// work, once for each file. Any goroutine may call them.
type Compression interface {
	// Covers reports whether the filter compresses such a body.
	Covers(mediaType string, size int64) bool
	// CodingFor returns the coding for a request with these fields, or "".
	CodingFor(l7.Header) string
	// Encode compresses a whole body with a coding from CodingFor.
	Encode(coding string, p []byte) ([]byte, error)

	// NeedsFlush reports whether the filter holds back a part of a body that may be a stream. An empty piece makes its
	// ResponseBody phase return that part.
	NeedsFlush(*l7.Session) bool
}

// Quality returns the q-value of a coding in Accept-Encoding, in thousandths (RFC 9110, section 12.5.3), or -1 if the
// coding is not listed.
func Quality(h l7.Header, name string) int {
	q, other := -1, -1
	for _, f := range h {
		if !strings.EqualFold(f.Name, "accept-encoding") {
			continue
		}
		for list := f.Value; list != ""; {
			var item string
			item, list, _ = strings.Cut(list, ",")
			token, params, _ := strings.Cut(item, ";")
			token = strings.TrimSpace(token)
			switch {
			case strings.EqualFold(token, name), name == "gzip" && strings.EqualFold(token, "x-gzip"):
				q = parseQuality(params)
			case token == "*" && name != "identity":
				other = parseQuality(params)
			}
		}
	}
	if q < 0 {
		return other
	}
	return q
}

// parseQuality returns 500 for "q=0.5", 1000 for "", and 0 for an invalid q-value.
func parseQuality(params string) int {
	params = strings.TrimSpace(params)
	if params == "" {
		return 1000
	}
	if len(params) < 3 || params[0]|0x20 != 'q' || params[1] != '=' || params[2] != '0' && params[2] != '1' {
		return 0
	}
	value := params[2:]
	q, unit := int(value[0]-'0')*1000, 100
	if len(value) > 1 && value[1] != '.' || len(value) > 5 {
		return 0
	}
	for i := 2; i < len(value); i, unit = i+1, unit/10 {
		if value[i] < '0' || value[i] > '9' {
			return 0
		}
		q += int(value[i]-'0') * unit
	}
	return min(q, 1000)
}
