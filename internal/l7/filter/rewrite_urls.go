package filter

import (
	"errors"
	"slices"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// Clients and backends name the same resource by different URLs, so rewrite also translates the URLs in header fields.
// URLs in a request are translated like the request's target. URLs in a response are translated in reverse.

// response translates the URLs in a backend's response header into URLs that the client can use.
func (w *rewriter) response(s *l7.Session, r *l7.Response) error {
	u := w.requests.Of(s)
	if !s.FromBackend() || u.path == "" {
		return nil
	}
	u.pool = stock.Of(s).ConfigOf(s.Pool)
	for i := range r.Header {
		switch f := &r.Header[i]; {
		case isNamed(f, "location"), isNamed(f, "content-location"):
			f.Value = w.forClient(u, f.Value)
		case isNamed(f, "link"):
			f.Value = replaceBracketed(f.Value, func(url string) string { return w.forClient(u, url) })
		case isNamed(f, "refresh"): // the value looks like "5; url=/path"
			if at := strings.IndexByte(f.Value, '=') + 1; at > 0 {
				f.Value = f.Value[:at] + w.forClient(u, f.Value[at:])
			}
		}
	}
	return nil
}

// forClient maps a backend's URL to the URL that the client must use. It does not change URLs on other hosts, most
// relative paths, or paths that no client request can reach.
func (w *rewriter) forClient(u *rewritten, text string) string {
	url, ok := splitURL(text)
	switch {
	case !ok && u.addsSlash(url.path):
		return "./" + lastSegment(u.path) + "/" + url.rest
	case !ok:
		return text
	case url.host == "" || u.isClientHost(url.host):
	case u.host != "" && (u.newHost != u.host && isBackendHost(url.host, u.newHost) || u.newPath != u.path && u.namesBackend(url)):
		url.scheme, url.host = "http://", u.host
		if strings.EqualFold(u.scheme, "https") {
			url.scheme = "https://"
		}
	default:
		return text
	}
	if u.newPath != u.path {
		url.path, ok = w.reverse(u, url.path)
		if !ok {
			return text
		}
	}
	return url.String()
}

// addsSlash reports whether a relative path is the rewritten one with a final slash, which the client's path lacks too.
// A folder behind a cache redirects in this way, because it does not see the client's path.
func (u *rewritten) addsSlash(relative string) bool {
	return lastSegment(u.path) != "" && relative == "./"+lastSegment(u.newPath)+"/"
}

func lastSegment(path string) string { return path[strings.LastIndexByte(path, '/')+1:] }

// reverse undoes the rewrite: given a path on the backend, it returns the path that a client must request.
func (w *rewriter) reverse(u *rewritten, path string) (string, bool) {
	prefix, to := strings.TrimSuffix(w.settings.Prefix, "/"), strings.TrimSuffix(u.to, "/")
	if w.settings.Regex != "" {
		prefix, to = withoutCommonEnd(u.path, u.newPath)
	}
	// Some backends know their public prefix, and add it to their URLs themselves. For example, the filter rewrites
	// /app/home to /home, and the backend redirects to /app/login. Do not add the prefix a second time.
	if isBelow(prefix, to) && isBelow(path, prefix) && !isBelow(u.newPath, prefix) {
		return path, true
	}
	rest, ok := cutFolder(path, to)
	switch {
	case path == u.newPath && w.settings.Regex != "":
		return u.path, true
	case !ok:
		return "", false
	case rest == "" && w.settings.Regex == "":
		return w.settings.Prefix, true
	}
	public := rooted(prefix + rest)
	return public, w.settings.Regex == "" || w.forward(u, public) == path
}

// withoutCommonEnd removes the trailing segments that two paths share. It serves to undo a regex rewrite, which cannot
// be inverted in general. But most regexes just replace the beginning of a path, and comparing the path before and
// after the rewrite reveals that replacement. For example, /shop/a/b and /v2/a/b give /shop and /v2.
func withoutCommonEnd(a, b string) (string, string) {
	for {
		i, j := strings.LastIndexByte(a, '/'), strings.LastIndexByte(b, '/')
		if i < 0 || j < 0 || a[i:] != b[j:] {
			return a, strings.TrimSuffix(b, "/")
		}
		a, b = a[:i], b[:j]
	}
}

// cutFolder returns the part of path that follows folder. folder must not end in a slash.
func cutFolder(path, folder string) (rest string, ok bool) {
	if folder == "" {
		return path, true
	}
	return urlpath.CutPrefix(path, folder)
}

func isBelow(path, folder string) bool {
	_, ok := cutFolder(path, folder)
	return ok
}

// rewriteFields translates the URLs in WebDAV's Destination and If request fields (RFC 4918, sections 10.3 and 10.4).
func (w *rewriter) rewriteFields(u *rewritten, r *l7.Request) error {
	for i := range r.Header {
		switch f := &r.Header[i]; {
		case isNamed(f, "destination") && (r.Method == "COPY" || r.Method == "MOVE"):
			var ok bool
			f.Value, ok = w.forBackend(u, f.Value)
			if !ok {
				return errDestination
			}
		case isNamed(f, "if"):
			f.Value = replaceBracketed(f.Value, func(url string) string { url, _ = w.forBackend(u, url); return url })
		}
	}
	return nil
}

var errDestination = &l7.Error{Status: 403, Source: l7.FromClient, Reason: lb.AccessDenied,
	Err: errors.New("the Destination is outside the paths that the rewrite filter maps to the backend")}

// forBackend maps a client's URL to the backend's URL. It translates the path even if the URL names another host,
// because some backends ignore the host.
//
// ok is false if the URL could escape the rewrite. For example, if the filter maps /app to /v2, the result must not
// name anything outside /v2.
func (w *rewriter) forBackend(u *rewritten, text string) (_ string, ok bool) {
	url, ok := splitURL(text)
	if u.newPath == u.path && !ok {
		return text, true
	}
	if u.newPath != u.path {
		resolved, clear := urlpath.Resolve(url.path)
		url.path = w.forward(u, resolved)
		if !ok || !clear || url.path == resolved || !urlpath.IsResolved(url.path) {
			return text, false
		}
	}
	if u.newHost != u.host && url.host != "" && u.isClientHost(url.host) {
		url.host = u.newHost
	}
	return url.String(), true
}

// isClientHost reports whether the authority of a URL is the one that the client used.
func (u *rewritten) isClientHost(host string) bool {
	host = withoutDefaultPort(host)
	return strings.EqualFold(host, withoutDefaultPort(u.host)) || strings.EqualFold(host, withoutDefaultPort(u.publicHost))
}

// isBackendHost reports whether host, taken from a URL, matches the Host field that was sent to the backend. Servers
// often append the port on which they listen. So if "example.com" was sent, "example.com:8080" matches too.
func isBackendHost(host, sent string) bool {
	sent = withoutDefaultPort(sent)
	return len(host) >= len(sent) && strings.EqualFold(host[:len(sent)], sent) && (len(host) == len(sent) || host[len(sent)] == ':')
}

// namesBackend reports whether a URL points straight at a backend, as nginx's redirects do. The URL's host must be the
// backend's address, or the name in the Host field that the backend got. The port must be the backend's too, because a
// different port may be another service on the same host.
func (u *rewritten) namesBackend(url urlParts) bool {
	name, port := cutPort(url.host)
	if port == "" {
		port = "80"
		if strings.EqualFold(url.scheme, "https://") {
			port = "443"
		}
	}
	sentName, _ := cutPort(u.newHost)
	return u.pool != nil && slices.ContainsFunc(u.pool.Backends, func(b *config.Backend) bool {
		address, backendPort := cutPort(b.Address)
		return port == backendPort &&
			(name == address || name != "" && strings.EqualFold(name, b.Host()) || strings.EqualFold(name, sentName))
	})
}

// cutPort splits an authority; port is "" if it has none.
func cutPort(host string) (name, port string) {
	if i := strings.LastIndexByte(host, ':'); i > strings.LastIndexByte(host, ']') {
		return host[:i], host[i+1:]
	}
	return host, ""
}

func withoutDefaultPort(host string) string {
	return strings.TrimSuffix(strings.TrimSuffix(host, ":80"), ":443")
}

// urlParts are the parts of a URL as they were written. net/url would change their escapes.
type urlParts struct {
	scheme string // "http://", "https://", "//" or ""
	host   string
	path   string
	rest   string // query and fragment
}

func (u urlParts) String() string { return u.scheme + u.host + u.path + u.rest }

// splitURL splits an HTTP URL or an absolute path (RFC 3986, section 4.2).
func splitURL(text string) (u urlParts, ok bool) {
	if end := strings.IndexAny(text, "?#"); end >= 0 {
		text, u.rest = text[:end], text[end:]
	}
	for _, scheme := range [...]string{"http://", "https://", "//"} {
		if len(text) > len(scheme) && strings.EqualFold(text[:len(scheme)], scheme) {
			host, path, _ := strings.Cut(text[len(scheme):], "/")
			return urlParts{text[:len(scheme)], host, "/" + path, u.rest}, host != ""
		}
	}
	u.path = text
	return u, strings.HasPrefix(text, "/")
}

// replaceBracketed replaces each URL between "<" and ">".
func replaceBracketed(value string, replace func(string) string) string {
	var b strings.Builder
	for {
		before, rest, _ := strings.Cut(value, "<")
		url, after, found := strings.Cut(rest, ">")
		if !found {
			return b.String() + value
		}
		b.WriteString(before + "<" + replace(url) + ">")
		value = after
	}
}
