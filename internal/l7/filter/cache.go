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

// Store responses and serve later requests with them (HTTP cache).
type cacheSettings struct {
	// Lifetime of responses that state none. 0: of these, only responses with
	// Cache-Control: public are stored. It applies neither to event streams nor to requests with
	// cookies or credentials that are not in `key`.
	TTL time.Duration `yaml:"ttl" range:"0s..720h"`
	// Derive a missing lifetime from Last-Modified: a tenth of the time since then, at most a day.
	Heuristic bool `yaml:"heuristic"`
	// Use of stale responses, unless a response has its own directives for it. It does not apply to
	// responses with s-maxage, must-revalidate, proxy-revalidate or no-cache.
	Stale staleSettings `yaml:"stale"`
	// Maximum size of a stored response. Of one larger than an eighth of the cache, only the parts
	// are stored that clients request by ranges.
	MaxObject config.Bytes `yaml:"max_object" default:"1GiB" range:"1KiB..1TiB"`
	// Parts of requests that select the response, besides scheme, host, path and query.
	Key keySettings `yaml:"key"`
	// Treatment of the cookies that are not in `key`. With `drop`, backends do not get them with GET and HEAD, so `ttl`
	// applies to these requests too, and their responses cannot replace these cookies. Other methods and WebSockets keep them.
	// Exempt users who are signed in with `unless`.
	Cookies string `yaml:"cookies" default:"keep" one:"keep|drop"`
	// Add the response header Cache-Status (RFC 9211), which shows the decision of the cache.
	Status bool `yaml:"status" default:"true"`
	// Clients that can get a new response with Cache-Control: no-cache. `trusted` selects the
	// networks in `trusted`.
	Reload string `yaml:"reload" default:"off" one:"off|trusted|all"`
}

type staleSettings struct {
	// Time after the lifetime in which the stale response is served while the cache gets a new one.
	Revalidate time.Duration `yaml:"revalidate" range:"0s..720h"`
	// Time after the lifetime in which the stale response is served if the backend fails.
	Error time.Duration `yaml:"error" default:"10m" range:"0s..720h"`
}

type keySettings struct {
	// Query parameters without influence on the response, such as `utm_*`. The cache removes them
	// from its requests to the backend.
	Without []string `yaml:"without" range:"0..100"`
	// Request headers whose values select the response.
	Header []string `yaml:"header" range:"0..16"`
	// Cookies whose values select the response.
	Cookie []string `yaml:"cookie" range:"0..16"`
}

// reloads are the values of the setting reload.
var reloads = map[string]stock.CacheReload{"off": stock.ReloadOff, "trusted": stock.ReloadTrusted, "all": stock.ReloadAll}

// cache stores responses as RFC 9111 allows, and serves later requests with them:
//
//	cache: { stale: { revalidate: 30s, error: 1h }, key: { without: ["utm_*"] } }
//
// Filters before it edit what clients get, filters after it edit what is stored.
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
	n.KeysBy(s.Headers)
	f := stock.Extend(l7.Filter{Name: "cache"}, stock.Extras{Cache: s})
	if c.Cookies == "drop" {
		f.Movable = l7.Always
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

// keepCookies removes all cookies except those with some names.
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
