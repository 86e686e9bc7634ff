package httpmsg

import (
	"errors"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

var ErrRequestLine = errors.New("a filter set a method or target that is empty or contains spaces or control characters")

// ValidRequestLine reports whether the method and target are valid in a request line. The parser checks what clients
// send, but filters can change both afterwards.
func ValidRequestLine(r *l7.Request) bool {
	for _, s := range [2]string{r.Method, r.Target} {
		for i := range len(s) {
			if s[i] <= ' ' || s[i] == 0x7f {
				return false
			}
		}
		if s == "" {
			return false
		}
	}
	return true
}

// CloneRequest returns a copy that does not share memory with r.
func CloneRequest(r *l7.Request) *l7.Request {
	c := *r
	for _, s := range []*string{&c.Method, &c.Scheme, &c.Host, &c.Target, &c.Upgrade, &c.Listener, &c.ServerName, &c.Certificate} {
		*s = strings.Clone(*s)
	}
	c.Header = r.Header.Clone()

	return &c
}

var ErrTwoAuthorizations = errors.New("two Authorization fields: filters and backend could read different ones")

// HasTwoAuthorizations reports whether a request has several Authorization fields.
func HasTwoAuthorizations(h l7.Header) bool {
	count := 0
	for i := range h {
		if len(h[i].Name) == len("authorization") && httpfield.EqualFold(h[i].Name, "authorization") {
			count++
		}
	}
	return count > 1
}

// HasConnectionCredentials reports whether a request uses a scheme that authenticates the whole connection, such as
// NTLM.
func HasConnectionCredentials(h l7.Header) bool {
	for i := range h {
		if len(h[i].Name) == len("authorization") && httpfield.MatchesCGI(h[i].Name, "authorization") &&
			httpfield.HasConnectionScheme(h[i].Value) {
			return true
		}
	}
	return false
}

// SpoilFields overwrites h with garbage, so that tests catch code that holds on to the header without copying it.
func SpoilFields(h l7.Header) {
	for i := range h {
		h[i] = l7.Field{Name: "spoiled", Value: "kept without a copy"}
	}
}

// NeedsContentLength reports whether a request without a body needs Content-Length: 0 (RFC
// 9110, section 8.6).
func NeedsContentLength(method string) bool {
	return method == "POST" || method == "PUT" || method == "PATCH"
}

// HashText returns the text that a pool hashes to select the backend for a request. It returns "" if the request
// carries none of the values that the hash key names.
func HashText(s *l7.Session, c *config.HashKey) string {
	text := hashedValue(s, c)
	if c.Pattern != nil {
		if at := c.Pattern.FindStringSubmatchIndex(text); at != nil && at[2] < at[3] {
			return text[at[2]:at[3]]
		}
	}
	return text
}

func hashedValue(s *l7.Session, c *config.HashKey) string {
	switch {
	case c.Header != "":
		return s.Request.Header.Get(c.Header)
	case c.Cookie != "":
		return httpfield.FirstCookie(s.Request.Header, c.Cookie)
	case c.Template == nil:
		return ""
	}
	text, err := stock.Of(s).Expand(c.Template)
	if err != nil || len(text) == c.Template.FixedLen() {
		// The template could not be expanded, or all its placeholders are empty. Return no key, so that any backend may
		// be chosen.
		return ""
	}
	return text
}
