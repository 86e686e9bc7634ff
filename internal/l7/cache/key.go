package cache

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/internal/urlquery"
	"github.com/cirque-lb/lb/l7"
)

// A cache key consists of these parts, separated by zero bytes:
//   - the URL as the backend gets it: scheme, host without the default port, path and query
//   - the pool, and a digest of the key settings, the filters after the cache and the filters that edit requests; a
//     digest of the fields that guards reserve follows without a separator, see engine.Snapshot.ReservedDigest
//   - the backend, if a filter before the cache has picked one
//   - a marker if the request must not get a folder's file that others have stored, see engine.Internal.IsGuarded
//   - the filters that the request has skipped, see selectsResponse
//   - X-Forwarded-Host and -Port if they differ from the URL, and a digest of other forwarding fields, see
//     forwarding.go
//   - the header fields and cookies that the settings add
//   - if responses for the URL vary, a hash of the request fields that Vary lists
//   - for identified users, a marker, see Reader.find
//
// A response with Vary is stored under the key that includes the hash. The key without the hash holds a varyRecord,
// which lists the field names.

// makeKey builds the part of the key that does not depend on Vary.
func (r *Reader) makeKey() {
	r.key = r.appendURL(r.key[:0], r.target())
	r.key = r.cache.appendKeySpace(append(r.key, 0), r.x.View.Snapshot, r.x.Pool())
	if b := r.x.PickedBackend(); b != nil {
		r.key = strconv.AppendBool(append(r.key, "\x00backend="...), b.PublicOnly)
		for _, part := range [...]string{b.Address, b.Socket, b.ServerName, b.PoolName} {
			r.key = strconv.AppendQuote(r.key, part)
		}
	}
	if r.isGuarded {
		r.key = append(r.key, "\x00guarded"...)
	}
	for n, i := range r.cache.selecting {
		if r.x.Filters()[i].Skipped {
			r.key = strconv.AppendInt(append(r.key, "\x00skipped="...), int64(n), 10)
		}
	}
	if host := r.forwardedHost(); host != "" {
		r.key = append(append(r.key, "\x00host="...), host...)
	}
	if r.x.View.Config.ProxyHeaders.Port {
		r.key = r.appendPort(r.key)
	}
	r.key = r.appendForwarding(r.key)
	if slices.ContainsFunc(r.cache.settings.Headers, isComposedField) {
		r.compose()
	}
	fields := r.request.Header
	for _, name := range r.cache.settings.Headers {
		for i := range fields {
			if httpfield.SameName(fields[i].Name, name) {
				r.key = append(appendKeyName(r.key, fields[i].Name), fields[i].Value...)
			}
		}
	}
	for _, name := range r.cache.settings.Cookies {
		r.key = appendCookie(r.key, fields, name)
	}
	r.urlEnd = len(r.key)
}

// appendKeyName appends the name of a header field to a key, in lower case. It keeps the punctuation, because only some
// backends read X_Tenant as X-Tenant.
func appendKeyName(dst []byte, name string) []byte {
	dst = append(dst, 0)
	for i := range len(name) {
		dst = append(dst, httpfield.LowerByte(name[i]))
	}
	return append(dst, ':')
}

// forwardedHost returns the X-Forwarded-Host that the backend gets, or "" if it equals the Host field. The two differ
// if a trusted proxy in front has set X-Forwarded-Host, or if a filter has changed the host.
func (r *Reader) forwardedHost() string {
	if r.x.Session.Trusted() && r.request.Header.Has("x-forwarded-host") {
		r.compose()
	}
	if r.request == r.x.Session.Request {
		return ""
	}
	if host := r.request.Header.Get("x-forwarded-host"); host != r.request.Host {
		return host
	}
	return ""
}

// isComposedField reports whether the proxy may replace the value that the client sent for a field.
func isComposedField(name string) bool {
	return httpfield.IsForwarded(name) || httpfield.IsFromProxy(name) || name == "via"
}

// appendCookie appends the named cookie to a key. If the request repeats the cookie, all values are appended, because
// backends differ in which one they use. If backends might parse the Cookie field in different ways (see
// isAmbiguousCookie), the whole field is appended instead.
func appendCookie(dst []byte, fields []l7.Field, name string) []byte {
	from := len(dst)
	for c := range httpfield.Cookies(fields) {
		if isAmbiguousCookie(c.Text, name) {
			return appendCookieFields(dst[:from], fields)
		}
		if c.Name == name {
			dst = append(append(dst, 0), c.Text...)
		}
	}
	return dst
}

func appendCookieFields(dst []byte, fields []l7.Field) []byte {
	for i := range fields {
		if httpfield.EqualFold(fields[i].Name, "cookie") {
			dst = append(appendKeyName(dst, "cookie"), fields[i].Value...)
		}
	}
	return dst
}

// isAmbiguousCookie reports whether a name=value pair might set or hide the named cookie in some backends but not in
// others. Cookie parsers differ in how they treat case, spaces and escapes in names, separators, and quotes around a
// semicolon. For example, "a=1, lang=de" is ambiguous for the cookie "lang".
func isAmbiguousCookie(pair, name string) bool {
	k, value, _ := strings.Cut(pair, "=")
	if k != name && resemblesCookieName(k, name) || strings.Count(pair, `"`)%2 != 0 || strings.HasSuffix(value, `\"`) {
		return true
	}
	for rest := pair; ; {
		at := strings.IndexAny(rest, ", \t")
		if at < 0 {
			return false
		}
		rest = rest[at+1:]
		if len(rest) > len(name) && httpfield.SameName(rest[:len(name)], name) && strings.IndexByte("= \t", rest[len(name)]) >= 0 {
			return true
		}
	}
}

func resemblesCookieName(text, name string) bool {
	text, _, _ = strings.Cut(urlquery.Decode(text), "[") // PHP reads name[...] as an array
	return httpfield.SameName(strings.Trim(text, " \t"), name)
}

// appendURL appends the URL of a target on the request's host.
func (r *Reader) appendURL(dst []byte, target string) []byte {
	scheme := r.x.Session.Scheme()
	// Take the host from r.request, because a filter may have changed it.
	dst = appendHost(append(append(dst, scheme...), "://"...), r.request.HostOrLocal(), scheme)
	return appendWithout(dst, target, r.cache.settings.WithoutQuery)
}

// appendHost appends a host in lower case, dropping a final dot and the default port.
func appendHost(dst []byte, text, scheme string) []byte {
	host, _ := h1.ParseAuthority(text)
	dst = append(dst, host.Name...)
	if host.Port != 0 && host.Port != urlpath.DefaultPort(scheme) {
		dst = strconv.AppendUint(append(dst, ':'), uint64(host.Port), 10)
	}
	return dst
}

// normalHost returns the requested host, normalised as in cache keys.
func (r *Reader) normalHost() string {
	var memory [128]byte
	host := r.x.Session.Request.Host
	if normal := appendHost(memory[:0], host, r.x.Session.Scheme()); string(normal) != host {
		return string(normal)
	}
	return host
}

// target returns the request target (path and query) that the backend gets.
func (r *Reader) target() string {
	x := r.x
	if r.request != x.Session.Request {
		return r.request.Target
	}
	if l := r.thread.ListenerOf(x.View.Snapshot, r.request.Listener); l != nil && l.Config.Normalize {
		return urlpath.Normal(r.request.Target)
	}
	return r.request.Target
}

// removeIgnored removes from the backend request the query parameters that the key ignores. If the request later
// bypasses the cache, its backend request is composed afresh and so keeps these parameters.
func (r *Reader) removeIgnored() {
	without := r.cache.settings.WithoutQuery
	if len(without) == 0 || r.fromNode != nil { // a node that forwards a request has already removed the parameters
		return
	}
	from := len(r.queryText)
	r.queryText = appendWithout(r.queryText, r.request.Target, without)
	r.request.Target = unsafe.String(unsafe.SliceData(r.queryText[from:]), len(r.queryText)-from)
}

// appendWithout appends target, leaving out the query parameters whose names match an entry in the `without` list. A
// parameter that contains a semicolon is kept, because some backends treat the semicolon as the start of another
// parameter.
func appendWithout(dst []byte, target string, without []string) []byte {
	path, query, found := strings.Cut(target, "?")
	if len(without) == 0 || !found {
		return append(dst, target...)
	}
	dst = append(dst, path...)
	separator := byte('?')
	var memory [64]byte
	for p := range urlquery.Parameters(query, false) {
		name := urlquery.DecodeIn(memory[:], p.Name)
		if strings.Contains(p.Text, ";") || !slices.ContainsFunc(without, func(pattern string) bool { return fitsName(name, pattern) }) {
			dst = append(append(dst, separator), p.Text...)
			separator = '&'
		}
	}
	return dst
}

func fitsName(name, pattern string) bool {
	prefix, wildcard := strings.CutSuffix(pattern, "*")
	return name == pattern || wildcard && strings.HasPrefix(name, prefix)
}

// shapeOf returns a digest of the key settings, the given filters' settings and the files that those filters refer to.
// Stored responses stay valid as long as the digest is unchanged.
func shapeOf(s *stock.CacheSettings, specs []config.FilterSpec, files *certs.Files) string {
	h := sha256.New()
	fmt.Fprintf(h, "%d %q %q %q %q\n", rulesVersion, s.WithoutQuery, s.Headers, s.Cookies, s.Harmless)
	for i := range specs {
		h.Write([]byte(specs[i].String() + "\n"))
		names, _ := specs[i].Files()
		digest := files.Digest(names...)
		h.Write(digest[:])
	}
	return hex.EncodeToString(h.Sum(nil)[:8])
}

// userMark is appended to the key for requests with credentials, so that they do not share fetches with anonymous
// requests; see Reader.find.
const userMark = "\x00user"

// find looks the request up in the store. If the state is Filling or Whole, the returned object is pinned.
//
// A backend may allow caching of a URL for anonymous users, but mark it as private for users with credentials. A
// private response must not make anonymous users wait for its fetch, or bypass the cache afterwards. So a request with
// credentials first looks under the common key. If nothing is stored there, it switches to a key that ends in userMark.
// Its fetch and any "do not store" marker then use that key.
//
// If the route configures its own lifetime for responses, that lifetime is only for anonymous requests. On such a
// route, every request that may be personal, such as one with a cookie, switches keys in the same way.
func (r *Reader) find(now time.Time) (cachestore.Object, cachestore.State) {
	r.key, r.vary = r.key[:r.urlEnd], varyRecord{names: r.vary.names[:0], hashes: r.vary.hashes[:0]}
	o, state := r.look(now)
	if isStored(state) && r.vary.read(o.Head()) {
		o.Release()
		r.key = r.appendVariant(r.key)
		o, state = r.look(now)
	}
	r.baseEnd = len(r.key)
	if state == cachestore.Fetching && r.cache.Store.OnDisk(r.key) {
		return o, state // a disk is being read, and may have a response for all users
	}
	if !isStored(state) && (r.identified() || r.cache.policy.HasLifetime() && r.cache.policy.IsPersonal(&r.query, r.vary.names)) {
		r.key = append(r.key, userMark...)
		o, state = r.look(now)
	}
	return o, state
}

// adoptKey sets r.key to the key of the object that the request reads. A fetch may store its response under a different
// key from the one that the request looked up, see fetch.place.
func (r *Reader) adoptKey(o cachestore.Object) {
	r.key = append(r.key[:0], o.Key()...)
	r.baseEnd = len(r.key)
}

// look looks up r.key in the store.
func (r *Reader) look(now time.Time) (cachestore.Object, cachestore.State) {
	if r.explains {
		return r.cache.Store.Peek(r.key, now)
	}
	return r.cache.Store.FindFor(r.thread.Index, r.key, now)
}

func isStored(s cachestore.State) bool { return s == cachestore.Filling || s == cachestore.Whole }

// identified reports whether the response may belong to one user (RFC 9111 section 3.5).
func (r *Reader) identified() bool {
	return r.query.Identified || r.request.Header.Has("authorization")
}

// hasCertificate reports whether the client has presented a certificate, either to this proxy or to a trusted proxy in
// front. Proxies forward the certificate under many field names: Client-Cert (RFC 9440), X-Forwarded-Client-Cert,
// X-SSL-Client-DN and others.
func hasCertificate(s *l7.Session) bool {
	return s.Request.HasCertificate || s.Trusted() && slices.ContainsFunc(s.Request.Header, func(f l7.Field) bool {
		return f.Value != "" && (containsFold(f.Name, "cert") || containsFold(f.Name, "ssl-client"))
	})
}

func containsFold(s, part string) bool {
	for ; len(s) >= len(part); s = s[1:] {
		if httpfield.EqualFold(s[:len(part)], part) {
			return true
		}
	}
	return false
}
