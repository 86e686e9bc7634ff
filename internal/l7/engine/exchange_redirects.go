package engine

import (
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/telemetry"
)

// describeRedirect records where a 3xx leads, so that the status can tell a loop from a site that has moved.
func (x *Exchange) describeRedirect(o *telemetry.Record) {
	res := x.Session.Response
	if res == nil {
		return
	}
	location := res.Header.Get("location")
	o.RedirectsToItself = x.redirectsToItself(location)
	o.RedirectsToHTTPS = x.Session.Scheme() == "http" && isSecureURLOf(location, x.Authority.Name, x.Session.Request.Target)
	// A backend that redirects to the name by which lbd has called it reveals a wrong setting.
	if host := publicHostOf(location); host != x.Authority.Name && !strings.EqualFold(host, x.UpstreamRequest.Host) {
		o.RedirectHost = host
	}
}

// redirectsToItself reports whether the response redirects the client to the URL that the client has just requested.
// Such a loop typically arises when an application insists on HTTPS but ignores X-Forwarded-Proto. A redirect that
// follows a POST or sets a cookie is legitimate and is not reported.
func (x *Exchange) redirectsToItself(location string) bool {
	req := x.Session.Request
	origin, sameTarget := strings.CutSuffix(location, req.Target)
	if req.Method != "GET" || !sameTarget || x.Session.Response.Header.Get("set-cookie") != "" {
		return false
	}
	scheme, host, _ := strings.Cut(origin, "://")
	return origin == "" || scheme == x.Session.Scheme() && strings.EqualFold(host, req.Host)
}

// isSecureURLOf reports whether a URL has the scheme https, this host with any port, and this target.
func isSecureURLOf(url, host, target string) bool {
	rest, isSecure := strings.CutPrefix(url, "https://")
	authority, hasTarget := strings.CutSuffix(rest, target)
	name, port, _ := strings.Cut(authority, ":")
	return isSecure && hasTarget && strings.EqualFold(name, host) && strings.Trim(port, "0123456789") == ""
}

// privateDomains are the top-level domains that are reserved for private networks, or commonly used in them.
var privateDomains = []string{"arpa", "consul", "corp", "home", "internal", "lan", "local", "localdomain", "localhost", "svc"}

// publicHostOf returns the host of an absolute URL in lower case, if a site could have moved there. It returns "" for an IP
// address, a private name or an unusual port, which an application sends if it does not know that it is behind a proxy.
func publicHostOf(url string) string {
	scheme, rest, _ := strings.Cut(url, "//")
	if end := strings.IndexAny(rest, "/?#"); end >= 0 {
		rest = rest[:end]
	}
	host, port, _ := strings.Cut(strings.ToLower(rest), ":")
	host = strings.TrimSuffix(host, ".")
	dot := strings.LastIndexByte(host, '.')
	isName := dot > 0 && strings.Trim(host[dot+1:], "0123456789") != ""
	isWeb := (scheme == "" || scheme == "http:" || scheme == "https:") && (port == "" || port == "80" || port == "443")
	if !isName || !isWeb || slices.Contains(privateDomains, host[dot+1:]) {
		return ""
	}
	return host
}
