package admin

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// rejectOtherSites stops other sites' web pages from reading admin.http through an operator's browser. The browser can
// reach addresses that those sites cannot reach themselves.
//
// The Host must be an IP address or one of the node's names. This stops DNS rebinding, in which a site makes its own name
// resolve to the node's address: the browser then still sends that name as the Host. Monitoring systems use names of
// their own, so their pages are exempt, except on a loopback address. On every address, a request that a browser marks as
// cross-origin is rejected, unless the user followed a link.
func rejectOtherSites(bind net.Addr, names []string, next http.Handler) http.Handler {
	a, tcp := bind.(*net.TCPAddr)
	local := tcp && a.IP.IsLoopback()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isExempt := !local && slices.Contains([]string{"/metrics", "/healthz", "/readyz"}, r.URL.Path)
		switch {
		case !isExempt && !isOwnName(r.Host, names):
			WriteError(w, &Error{Status: http.StatusMisdirectedRequest, Code: CodeRequest,
				Detail: "this page is served only under an IP address, localhost, the host's own name, and the names in admin.names",
				Hint:   "use the node's address, or add this name to admin.names"})
		case fromOtherOrigin(r):
			WriteError(w, &Error{Status: http.StatusForbidden, Code: CodeRequest, Detail: "requests from other web sites are not allowed"})
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// isOwnName reports whether the value of a Host field is an IP address or a name of this node, with or without a port. A
// missing Host is accepted too, because only HTTP/1.0 clients omit it, and browsers do not use HTTP/1.0.
func isOwnName(host string, names []string) bool {
	if host == "" {
		return true
	}
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	_, err := netip.ParseAddr(host)
	is := func(name string) bool {
		return strings.EqualFold(strings.TrimSuffix(host, "."), strings.TrimSuffix(name, "."))
	}
	return err == nil || is("localhost") || slices.ContainsFunc(names, is) || slices.ContainsFunc(hostNames(), is)
}

// hostNames returns the names that hostname prints without an option, with -s and with -f.
var hostNames = sync.OnceValue(func() []string {
	name, err := os.Hostname()
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	short, _, _ := strings.Cut(name, ".")
	full, _ := net.DefaultResolver.LookupCNAME(ctx, name) // many hosts have no such name
	return []string{name, short, cmp.Or(full, name)}
})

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
