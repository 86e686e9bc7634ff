package httpmsg

import (
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// MakePrivate implements l7.Session.KeepPrivate.
func MakePrivate(h *l7.Header) {
	directives := []string{"private"}
	for _, f := range *h {
		if !httpfield.EqualFold(f.Name, "cache-control") {
			continue
		}
		for rest := f.Value; rest != ""; {
			var directive string
			directive, rest = cutDirective(rest)
			switch name, _, _ := strings.Cut(directive, "="); strings.ToLower(strings.TrimSpace(name)) {
			case "", "public", "private", "s-maxage":
				// Drop these directives. Even private="name" must go: it protects only the named field, so shared
				// caches could store the rest of the response.
			default:
				directives = append(directives, directive)
			}
		}
	}
	*h = slices.DeleteFunc(*h, overridesCacheControl)
	h.Set("Cache-Control", strings.Join(directives, ", "))
}

// cutDirective returns the first member of a list and the rest. A quoted value may have commas.
func cutDirective(list string) (first, rest string) {
	quoted := false
	for i := range len(list) {
		quoted = quoted != (list[i] == '"')
		if list[i] == ',' && !quoted {
			return strings.TrimSpace(list[:i]), list[i+1:]
		}
	}
	return strings.TrimSpace(list), ""
}

// overridesCacheControl reports whether some shared caches obey this field instead of Cache-Control. These are
// CDN-Cache-Control and its vendor-specific variants (RFC 9213, section 2), and the older Surrogate-Control (Fastly,
// Varnish), Edge-Control (Akamai) and X-Accel-Expires (nginx).
func overridesCacheControl(f l7.Field) bool {
	const targeted = "-cache-control"
	return len(f.Name) > len(targeted) && httpfield.EqualFold(f.Name[len(f.Name)-len(targeted):], targeted) ||
		httpfield.EqualFold(f.Name, "surrogate-control") || httpfield.EqualFold(f.Name, "edge-control") ||
		httpfield.EqualFold(f.Name, "x-accel-expires")
}

// IsShareable reports whether shared caches may send a response to other clients. A response that sets a cookie never
// counts as shareable.
func IsShareable(h l7.Header) bool {
	return !h.Has("set-cookie") && httpcache.MayBeShared(h, time.Now())
}
