package filter

import (
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Store responses and reuse them for later requests (HTTP cache).
type cacheSettings struct {
	// How long a response stays fresh if its headers specify no lifetime. With 0, such a response is stored only if it
	// has `Cache-Control: public`. This lifetime applies only to successes and permanent redirects, not to errors such as
	// 404. Nor does it apply to event streams, or to requests with cookies, credentials or unknown headers that are in
	// neither `key` nor `harmless`.
	TTL time.Duration `yaml:"ttl" range:"0s..720h"`
	// Request headers that name no user and do not change the response, so that `ttl` applies despite them.
	// `*` matches any text. lbd already knows those of browsers, tracing and the large CDNs.
	Harmless []string `yaml:"harmless" range:"0..100"`
	// If a response states no lifetime, derive one from Last-Modified. The lifetime is a tenth of the time since
	// that date, but at most a day.
	Heuristic bool `yaml:"heuristic"`
	// When the cache may serve stale responses. The directives stale-while-revalidate and stale-if-error in a response
	// take precedence. These settings do not apply to responses with a lifetime of 0, or with s-maxage,
	// must-revalidate, proxy-revalidate or no-cache.
	Stale staleSettings `yaml:"stale"`
	// Maximum size of a stored response. If a response is larger than an eighth of the cache, lbd stores only the
	// parts that clients ask for in range requests.
	MaxObject config.Bytes `yaml:"max_object" default:"1GiB" range:"1KiB..1TiB"`
	// Parts of a request that make up the cache key, in addition to the scheme, host, path and query.
	Key keySettings `yaml:"key"`
	// What happens to cookies that are not in `key`. With `drop`, lbd removes them from GET and HEAD requests to the
	// backend. These requests then count as having no such cookies, so `ttl` can apply to their responses. The
	// backend's response cannot overwrite the removed cookies in the browser. Other methods and WebSockets keep their
	// cookies. Use `unless` to let logged-in users bypass the cache.
	Cookies string `yaml:"cookies" default:"keep" one:"keep|drop"`
	// Add the response header Cache-Status (RFC 9211), which shows how the cache handled the request.
	Status bool `yaml:"status" default:"true"`
	// Clients that may force a fresh response by sending `Cache-Control: no-cache`. The value `trusted` means the
	// networks that the `trusted` setting lists.
	Reload string `yaml:"reload" default:"off" one:"off|trusted|all"`
}

type staleSettings struct {
	// How long after its expiry a response is still served while the cache fetches a new one.
	Revalidate time.Duration `yaml:"revalidate" range:"0s..720h"`
	// How long after its expiry a response is still served if the backend fails.
	Error time.Duration `yaml:"error" default:"10m" range:"0s..720h"`
}

type keySettings struct {
	// Query parameters that do not affect the response, such as `utm_*`. The cache leaves them out of the key, and
	// removes them from its requests to the backend.
	Without []string `yaml:"without" range:"0..100"`
	// Request headers whose values are part of the cache key.
	Header []string `yaml:"header" range:"0..16"`
	// Cookies whose values are part of the cache key.
	Cookie []string `yaml:"cookie" range:"0..16"`
}

// reloads maps the values of the `reload` setting to their constants.
var reloads = map[string]stock.CacheReload{"off": stock.ReloadOff, "trusted": stock.ReloadTrusted, "all": stock.ReloadAll}

// cache stores responses as RFC 9111 allows, and serves later requests with them:
//
//	cache: { stale: { revalidate: 30s, error: 1h }, key: { without: ["utm_*"] } }
//
// Filters listed before the cache edit the response that each client gets. Those listed after it edit the response
// before it is stored.
func cache(n config.Node) (l7.Filter, error) {
	var c cacheSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	s := &stock.CacheSettings{TTL: c.TTL, Heuristic: c.Heuristic, StaleRevalidate: c.Stale.Revalidate, StaleError: c.Stale.Error,
		MaxObject: int64(c.MaxObject), Status: c.Status, Reload: reloads[c.Reload], WithoutQuery: c.Key.Without, Cookies: c.Key.Cookie}
	for _, name := range c.Key.Header {
		if err := checkName(n.Key("key").Key("header"), name); err != nil {
			return l7.Filter{}, err
		}
		s.Headers = append(s.Headers, strings.ToLower(name))
	}
	for _, name := range c.Harmless {
		if err := checkPattern(n.Key("harmless"), name); err != nil {
			return l7.Filter{}, err
		}
		if httpfield.IsCredential(name) {
			return l7.Filter{}, n.Key("harmless").Errorf("%s identifies users; list it in key.header, or use key.cookie or cookies: drop", name)
		}
		s.Harmless = append(s.Harmless, name)
	}
	n.KeysBy(s.Headers)
	f := stock.Extend(l7.Filter{Name: "cache"}, stock.Extras{Cache: s})
	if c.Cookies == "drop" {
		f = stock.Stateless(f)
		s.DropsCookies = func(r *l7.Request) bool { return (r.Method == "GET" || r.Method == "HEAD") && r.Upgrade == "" }
		f.Upstream = func(_ *l7.Session, r *l7.Request) error {
			if s.DropsCookies(r) {
				keepCookies(&r.Header, s.Cookies)
			}
			return nil
		}
	}
	return f, nil
}

// keepCookies removes all cookies except those listed in names.
func keepCookies(h *l7.Header, names []string) {
	var kept []string
	for c := range httpfield.Cookies(*h) {
		if slices.Contains(names, c.Name) {
			kept = append(kept, c.Text)
		}
	}
	h.Del("cookie")
	if kept != nil {
		h.Add("Cookie", strings.Join(kept, "; "))
	}
}
