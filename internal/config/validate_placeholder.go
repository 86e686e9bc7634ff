package config

import (
	"regexp"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config/placeholder"
)

// texts holds what a filter declares about its placeholders.
type texts struct {
	templates []templateUse
	keyed     []string // for a cache filter, the request headers in its key; see KeysBy
	otherHost *Node    // the setting that gives the backend a different Host from the requested one, or nil
}

// templateUse is a text with placeholders, and its position.
type templateUse struct {
	at Node
	*placeholder.Template
}

// Template compiles text, a filter setting with placeholders. Call it on the setting's YAML node.
//
// The validator later checks the template against its route. Every name in braces must be a known placeholder, or a
// capture group of the route's path pattern. If the route has a cache, every placeholder that can affect a stored
// response must be part of the cache key.
func (n Node) Template(text string, use placeholder.Use) (*placeholder.Template, error) {
	t, err := placeholder.Parse(text, use)
	if err != nil {
		return nil, n.Errorf("%v", err)
	}
	if t.Varies() && n.doc != nil && n.doc.uses != nil {
		n.doc.uses.templates = append(n.doc.uses.templates, templateUse{n, t})
	}
	name, _, _ := strings.Cut(text, ":")
	if use.Into == placeholder.BackendHost && name != "" && name != hostPlaceholder && n.doc != nil && n.doc.uses != nil {
		n.doc.uses.otherHost = &n
	}
	return t, nil
}

// KeysBy declares the request headers that the filter, which is a cache, includes in its keys.
func (n Node) KeysBy(fields []string) {
	if n.doc != nil && n.doc.uses != nil {
		n.doc.uses.keyed = fields
	}
}

// filterTemplates checks the placeholders of filters against the paths and the cache of their route.
func (v *validator) filterTemplates(filters []FilterSpec, paths []string) {
	cache := slices.IndexFunc(filters, isCache)
	for i, f := range filters {
		for _, t := range f.templates {
			if !v.names(t, CodeFilter, placeholder.Groups(paths)) || cache < 0 {
				continue
			}
			if problem, hint := t.CacheProblem(filters[cache].keyed, i > cache); problem != "" {
				v.errorNode(t.at, CodeFilterOrder, hint, "%s", problem)
			}
		}
	}
}

// names records an error if a template has an unknown or ambiguous placeholder, and then returns false. It also checks
// that the template reads only headers that the proxy keeps.
func (v *validator) names(t templateUse, code string, groups []string) bool {
	for _, value := range t.Values() {
		v.geoPlaceholder(t.at, code, value)
		switch {
		case value.Kind != placeholder.Header:
		case strings.EqualFold(value.Name, "host"):
			v.errorNode(t.at, code, "write {authority}, or {host} without the port", "%s is always empty", value)
		default:
			v.arrives(t.at, code, value.Name)
		}
	}
	problem, hint := t.Problem(groups, nearest)
	if problem != "" {
		v.errorNode(t.at, code, hint, "%s", problem)
	}
	return problem == ""
}

// template compiles a decoded field. It returns nil if the field is absent or invalid.
func (v *validator) template(text *string, into placeholder.Destination, code string, groups []string) *placeholder.Template {
	if !v.has(text) {
		return nil
	}
	t, err := placeholder.Parse(*text, placeholder.Use{Into: into})
	if err != nil {
		v.errorf(text, code, "", "%v", err)
	}
	if err != nil || !v.names(templateUse{v.places[text], t}, code, groups) {
		return nil
	}
	return t
}

// hashKey compiles a pool's hash key. The key may refer to capture groups in the paths of the routes that use the pool.
// Those routes can change, so a pool with a hash key is never reused from an earlier parse.
func (v *validator) hashKey(p *Pool) {
	if p.Hash == nil || !v.has(&p.Hash.Key) {
		return
	}
	var groups []string
	for _, r := range v.config.Routes {
		if r.Pool == p.Name || slices.ContainsFunc(r.Split, func(s WeightedRef) bool { return s.Pool == p.Name }) {
			groups = append(groups, placeholder.Groups(r.Match.Path)...)
		}
	}
	h := p.Hash
	h.Template = v.template(&h.Key, placeholder.Key, CodeHash, groups)
	if h.Template != nil && !h.Template.Varies() {
		v.errorf(&h.Key, CodeHash, `write a placeholder, such as "{path}"`, "this key is the same for all requests")
	}
	// Treat `key: "{client}"` like `client: true`, so that it also works for TCP connections.
	h.Client = h.Client || h.Key == "{client}"
}

// serverName checks a pool's server name, which may be a placeholder or "*".
func (v *validator) serverName(p *Pool) {
	switch {
	case p.TLS == nil:
	case p.TLS.AcceptsAnyName() && p.TLS.Insecure:
		v.errorf(&p.TLS.Insecure, CodeServerName, "leave insecure out",
			`pool %q verifies its backends by their CA with server_name: "*", but insecure turns all verification off`, p.Name)
	case p.TLS.AcceptsAnyName() && (p.TLS.CA == "" || p.TLS.CA == SystemCAs):
		v.errorf(&p.TLS.ServerName, CodeServerName, "add ca, with the private CA that signs the backends' certificates",
			`with server_name: "*" and the system's CAs, pool %q would accept the certificate of any public site`, p.Name)
	case !p.TLS.AcceptsAnyName() && strings.Contains(p.TLS.ServerName, "*"):
		v.errorf(&p.TLS.ServerName, CodeServerName, `write one name that the certificates cover, or "*" alone to accept any name`,
			"%q is not a valid server name; it cannot be a pattern", p.TLS.ServerName)
	case p.TLS.NamedByHost() && p.Connections.MinIdle > 0:
		v.errorf(&p.Connections.MinIdle, CodeServerName, "leave min_idle out",
			"each connection of pool %q belongs to one host; the proxy cannot open it in advance", p.Name)
	case !p.TLS.NamedByHost() && strings.ContainsAny(p.TLS.ServerName, "{}$"):
		v.errorf(&p.TLS.ServerName, CodeServerName, `write a name, or "{host}" alone for the host of each request`,
			"%q is not a valid server name", p.TLS.ServerName)
	}
}

// routesNamedByHost rejects a filter that changes the Host on a route whose pool uses the requested host as its TLS
// server name. Filters set the Host after the handshake, so the new Host would not match the server name.
func (v *validator) routesNamedByHost() {
	if !slices.ContainsFunc(v.config.Pools, func(p *Pool) bool { return p.TLS.NamedByHost() }) {
		return
	}
	for _, r := range v.config.Routes {
		p := v.poolNamedByHost(r)
		if p == nil {
			continue
		}
		filters := slices.Clone(r.Filters)
		for _, l := range v.config.Listeners {
			if r.Match.takes(l) {
				filters = append(filters, l.Filters...)
			}
		}
		if i := slices.IndexFunc(filters, func(f FilterSpec) bool { return f.otherHost != nil }); i >= 0 {
			v.errorNode(*filters[i].otherHost, CodeServerName, "use a pool with this host as its tls.server_name",
				"the backend would get this Host, but pool %q sends the requested host as the server name", p.Name)
		}
	}
}

// poolNamedByHost returns a pool that uses the request's host as its server name, or nil. It searches the route's pools
// and their fallbacks.
func (v *validator) poolNamedByHost(r *Route) *Pool {
	names := []string{r.Pool}
	for _, s := range r.Split {
		names = append(names, s.Pool)
	}
	for _, name := range names {
		for p := range v.withFallbacks(name) {
			if p.TLS.NamedByHost() {
				return p
			}
		}
	}
	return nil
}

func (v *validator) hashRegex(h *HashKey) {
	if !v.has(&h.Regex) {
		return
	}
	var err error
	h.Pattern, err = regexp.Compile(h.Regex)
	switch {
	case err != nil:
		v.errorf(&h.Regex, CodeHash, "", "%v", err)
	case h.Client:
		v.errorf(&h.Regex, CodeHash, "remove regex", "the client's address is always hashed as a whole")
	case h.Pattern.NumSubexp() != 1:
		v.errorf(&h.Regex, CodeHash, "put (...) around the part that counts, and write other groups as (?:...)",
			"the expression has %d groups instead of one", h.Pattern.NumSubexp())
	}
}

func (v *validator) logFields(l *LogSettings) {
	for i, name := range l.Redact {
		if name == "" || name[0] == '~' || strings.ContainsAny(name, "=&?^$|(, ") || name == "off" || name == "none" || name == "false" {
			v.errorf(&l.Redact[i], CodeText, `write a list such as [default, pin, "*_id"], or [] to mask nothing`,
				"%q is not the name of a parameter", name)
		}
	}
	if len(l.Fields) > 0 && l.Format != "json" {
		v.errorf(&l.Fields, CodeText, "write format: json", "format %s does not support extra fields", l.Format)
	}
	for _, name := range keys(l.Fields) {
		at := v.places[&l.Fields].Key(name)
		t, err := placeholder.Parse(l.Fields[name], placeholder.Use{Into: placeholder.LogField, Field: name, Mask: l.Mask()})
		if err != nil {
			v.errorNode(at, CodeText, "", "%v", err)
		} else if v.names(templateUse{at, t}, CodeText, nil) {
			l.Templates = append(l.Templates, t)
		}
	}
}
