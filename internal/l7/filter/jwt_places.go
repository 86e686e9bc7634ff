package filter

import (
	"errors"
	"regexp"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/urlquery"
	"github.com/cirque-lb/lb/l7"
)

// tokenPlaces names the places of a token besides Authorization. Either name may be "".
//
// A token from there is moved to Authorization. So the cache, mirrors and backends see the same request whichever place the
// client has used, and no URL that the proxy passes on or stores has the token.
type tokenPlaces struct{ cookie, parameter string }

var placeName = regexp.MustCompile(`^[\w.-]*$`)

func newTokenPlaces(n config.Node, c *jwtSettings) (tokenPlaces, error) {
	for key, name := range map[string]string{"cookie": c.Cookie, "query": c.Query} {
		if !placeName.MatchString(name) {
			return tokenPlaces{}, n.Key(key).Errorf("%q cannot carry a token; use a name of letters, digits and . _ -", name)
		}
	}
	return tokenPlaces{c.Cookie, c.Query}, nil
}

var (
	errSeveralTokens = errors.New("the request has different tokens")
	errForeignOrigin = errors.New("a page of another origin has sent the token's cookie; " +
		"to allow it, list that origin in a cors filter with credentials, before jwt")
)

// find returns the request's token. Tokens in Authorization and the query must agree (RFC 6750, section 3.1). A browser adds
// its cookie unasked, so that counts only if there is no other token.
func (p tokenPlaces) find(s *l7.Session) (string, error) {
	r := s.Request
	token, err := findToken(r.Header.Get("authorization"))
	if p == (tokenPlaces{}) || errors.Is(err, errNotOneToken) {
		return token, err
	}
	differs := false
	see := func(value string) {
		differs = differs || value != "" && token != "" && value != token
		if token == "" {
			token = value
		}
	}
	if p.parameter != "" {
		for parameter := range urlquery.Parameters(r.Query(), false) {
			if differences, ok := parameter.HasName(p.parameter); ok && differences == 0 {
				see(urlquery.Decode(parameter.Value))
			}
		}
	}
	usesCookie := token == "" && p.cookie != ""
	if usesCookie {
		httpfield.InCookie.Values(r.Header, "", p.cookie, func(value string, _ bool) { see(value) })
	}
	switch {
	case differs:
		return "", errSeveralTokens
	case token == "":
		return "", errNoToken
	case usesCookie && mayBeForged(s):
		return "", errForeignOrigin
	}
	return token, nil
}

// mayBeForged reports whether a page of another origin makes the browser open a WebSocket, or send a request that may change
// something. The same-origin policy prevents neither. The test follows http.CrossOriginProtection.
func mayBeForged(s *l7.Session) bool {
	r := s.Request
	onlyReads := r.Method == "GET" || r.Method == "HEAD" || r.Method == "OPTIONS"
	if onlyReads && r.Upgrade == "" || stock.Of(s).TrustsOrigin {
		return false
	}
	if site := r.Header.Get("sec-fetch-site"); site != "" {
		return site != "same-origin" && site != "none"
	}
	origin, isBrowser := r.Header.Lookup("origin")
	scheme, host, _ := strings.Cut(origin, "://")
	return isBrowser && (!strings.EqualFold(host, s.Host()) || scheme != "https" && scheme != s.Scheme())
}

// moveToHeader puts a verified token into Authorization. It removes the parameter in every spelling, and a cookie with
// another value, so that no backend reads a token that was not verified.
func (p tokenPlaces) moveToHeader(r *l7.Request, token string) {
	if p == (tokenPlaces{}) {
		return
	}
	if sent, _ := findToken(r.Header.Get("authorization")); sent != token {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	if p.cookie != "" {
		differs := false
		httpfield.InCookie.Values(r.Header, "", p.cookie, func(value string, _ bool) { differs = differs || value != token })
		if differs {
			r.Header = httpfield.ReplaceCookie(r.Header, p.cookie, "")
		}
	}
	if p.parameter != "" {
		r.Target = withoutParameter(r.Target, p.parameter)
	}
}

// withoutParameter removes each part of a query in which some backend would find the parameter.
func withoutParameter(target, name string) string {
	has := func(query string) (found bool) {
		httpfield.InQueryWithSemicolons.Values(nil, query, name, func(string, bool) { found = true })
		return found
	}
	if !has(target) {
		return target
	}
	path, query, _ := strings.Cut(target, "?")
	separator := "?"
	var b strings.Builder
	b.WriteString(path)
	for parameter := range urlquery.Parameters(query, false) {
		if !has("?" + parameter.Text) {
			b.WriteString(separator + parameter.Text)
			separator = "&"
		}
	}
	return b.String()
}
