package admin

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// rejectOtherSites stops other sites' web pages from reading admin.http through an operator's browser. The browser can
// reach addresses that those sites cannot reach themselves.
//
// On a loopback address, the Host must be an IP address or localhost. This stops DNS rebinding, in which a site makes
// its own name resolve to 127.0.0.1: the browser then still sends that name as the Host. On other addresses, host names
// are legitimate and cannot be checked. On every address, a request that a browser marks as cross-origin is rejected,
// unless the user followed a link.
func rejectOtherSites(bind net.Addr, next http.Handler) http.Handler {
	a, tcp := bind.(*net.TCPAddr)
	local := tcp && a.IP.IsLoopback()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case local && !isLocalName(r.Host):
			WriteError(w, &Error{Status: http.StatusMisdirectedRequest, Code: CodeRequest,
				Detail: "this address accepts only requests for localhost and IP addresses, not for other host names",
				Hint:   "use http://" + bind.String() + "/; a proxy in front of lbd must set the Host header to this address"})
		case fromOtherOrigin(r):
			WriteError(w, &Error{Status: http.StatusForbidden, Code: CodeRequest, Detail: "requests from other web sites are not allowed"})
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// isLocalName reports whether the value of a Host field is an IP address or localhost, with or without a port. A
// missing Host is accepted too, because only HTTP/1.0 clients omit it, and browsers do not use HTTP/1.0.
func isLocalName(host string) bool {
	if host == "" {
		return true
	}
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	_, err := netip.ParseAddr(host)
	return err == nil || strings.EqualFold(strings.TrimSuffix(host, "."), "localhost")
}

// fromOtherOrigin reports whether a browser made the request for a page of another origin. The answer comes from the
// Fetch Metadata headers, or from Origin if the browser sends no Fetch Metadata to this address.
func fromOtherOrigin(r *http.Request) bool {
	switch r.Header.Get("Sec-Fetch-Site") {
	case "cross-site", "same-site":
		return r.Header.Get("Sec-Fetch-Mode") != "navigate"
	case "":
		origin := r.Header.Get("Origin")
		u, err := url.Parse(origin)
		return origin != "" && (err != nil || !strings.EqualFold(u.Host, r.Host))
	}
	return false
}
