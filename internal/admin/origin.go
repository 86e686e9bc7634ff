package admin

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// rejectOtherSites keeps web pages of other sites from reading admin.http through the browser
// of an operator, which reaches addresses that those sites do not.
//
// At a loopback address a request has to name an IP address or localhost: a site whose
// name resolves to 127.0.0.1 (DNS rebinding) sends its own name. At other addresses
// names are legitimate, and there is no list of them. A request that a browser marks as
// made by a page of another origin is refused everywhere, unless the user followed a
// link.
func rejectOtherSites(bind net.Addr, next http.Handler) http.Handler {
	a, tcp := bind.(*net.TCPAddr)
	local := tcp && a.IP.IsLoopback()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case local && !isLocalName(r.Host):
			writeError(w, &Error{Status: http.StatusMisdirectedRequest, Code: CodeRequest,
				Detail: "this address accepts only requests for localhost and IP addresses, not for other host names",
				Hint:   "use http://" + bind.String() + "/; a proxy in front of lbd must set the Host header to this address"})
		case fromOtherOrigin(r):
			writeError(w, &Error{Status: http.StatusForbidden, Code: CodeRequest, Detail: "requests from other web sites are not allowed"})
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// isLocalName reports whether the value of a Host field is an IP address or localhost, with
// or without a port. HTTP/1.0 has no such field, and browsers do not use that version.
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

// fromOtherOrigin reports whether a browser made the request for a page of another origin,
// according to Fetch Metadata, or to Origin if the browser sends no Fetch Metadata to this
// address.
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
