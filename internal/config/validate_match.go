package config

import (
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml/ast"

	"github.com/cirque-lb/lb/internal/config/placeholder"
)

func (v *validator) match(m *Match) {
	for i := range m.Listener {
		v.routeListener(&m.Listener[i])
	}
	v.conditions(&m.Conditions)
	for i := range m.Not {
		v.conditions(&m.Not[i])
		if m.Not[i].matchesAll() {
			v.errorf(&m.Not[i], CodeMatch, "remove not", "not has no conditions, so no request matches")
		}
	}
}

// filterConditions checks a filter's `when` and `unless` keys.
func (v *validator) filterConditions(f *FilterSpec) {
	for m := range f.matches {
		v.match(m)
		if m.matchesAll() && len(m.Listener)+len(m.Not) == 0 {
			v.errorf(m, CodeMatch, "write a condition, such as { path: /admin }", "every request meets this condition of %s", f.Name)
		}
	}
}

// headers returns the names of the headers that m compares, in lower case.
func (m *Match) headers() (all []string) {
	for _, c := range append([]Conditions{m.Conditions}, m.Not...) {
		for _, name := range keys(c.Header) {
			all = append(all, strings.ToLower(name))
		}
	}
	return all
}

// matches yields the entries of When and Unless.
func (c *FilterConditions) matches(yield func(*Match) bool) {
	for _, list := range [...][]Match{c.When, c.Unless} {
		for i := range list {
			if !yield(&list[i]) {
				return
			}
		}
	}
}

// NeedsRequest reports whether some condition needs a request, and so cannot be tested on a connection alone.
func (m *Match) NeedsRequest() bool {
	needs := func(c Conditions) bool {
		c.Client, c.Country, c.AS = nil, nil, nil
		return !c.matchesAll()
	}
	return needs(m.Conditions) || slices.ContainsFunc(m.Not, needs)
}

// matchesAll reports whether there is no condition.
func (c *Conditions) matchesAll() bool {
	return !c.namesPath() && !c.TestsAddress() && !c.TestsFields() && len(c.Host)+len(c.SNI)+len(c.Method)+len(c.Query) == 0
}

// TestsAddress reports whether some condition depends on the client's address.
func (c *Conditions) TestsAddress() bool { return len(c.Client)+len(c.Country)+len(c.AS) > 0 }

// Paths returns Path. If Path is empty, the result is "/", which matches all paths.
func (c *Conditions) Paths() []string {
	if len(c.Path) == 0 {
		return []string{"/"}
	}
	return c.Path
}

// MatchesByFile reports whether a condition of the route, its filters or its pools depends on a file.
func (r *Route) MatchesByFile() bool {
	for i := range r.Filters {
		for m := range r.Filters[i].matches {
			if m.namesFile() {
				return true
			}
		}
	}
	for m := range r.preferences {
		if m.namesFile() {
			return true
		}
	}
	return r.Match.namesFile()
}

func (m *Match) namesFile() bool {
	names := func(c Conditions) bool {
		return len(c.valueFiles)+len(c.Country)+len(c.AS) > 0 ||
			slices.ContainsFunc(c.Client, func(n Network) bool { return n.named != nil })
	}
	return names(m.Conditions) || slices.ContainsFunc(m.Not, names)
}

func (v *validator) conditions(m *Conditions) {
	for i := range m.Host {
		v.host(&m.Host[i])
	}
	for i := range m.SNI {
		v.host(&m.SNI[i])
	}
	for i := range m.Method {
		v.method(&m.Method[i])
	}
	for i := range m.Path {
		v.matchPath(&m.Path[i])
	}
	v.networks(m.Client)
	v.geoConditions(m)
	m.valueFiles = slices.Concat(v.values(&m.Header, "header", v.matchHeader),
		v.values(&m.Query, "query parameter", v.matchQuery), v.values(&m.Cookie, "cookie", v.matchCookie),
		v.values(&m.Certificate, "certificate", v.matchCertificate))
}

// values checks the conditions on headers, parameters or cookies. For each name, it passes the exact values (those that
// are neither regular expressions nor files) to the callback. It returns the files.
func (v *validator) values(m *map[string]Values, what string, check func(at Node, name string, exact []string)) (files []fileName) {
	for _, name := range keys(*m) {
		at := v.keyAt(m, name)
		// Header names are left out here, because the method v.arrives checks them for "*".
		if strings.Contains(name, "*") && what != "header" {
			v.errorNode(at, CodeMatch, "write the whole name", "%s %q: * is not a wildcard in a name", what, name)
		}
		var exact []string
		for _, value := range (*m)[name] {
			if f, ok := AsValueFile(value); ok {
				files = append(files, v.fileAtNode(f.Name, v.places[m].Key(name)))
				continue
			}
			if !strings.HasPrefix(value, "~") {
				exact = append(exact, value)
			}
			if problem, hint := valueProblem(value); problem != "" {
				v.errorNode(v.places[m].Key(name), CodeMatch, hint, "%s %q: %s %s", what, name, quote(value), problem)
			} else if !strings.HasPrefix(value, "~") && placeholder.IsIn(value) {
				v.errorNode(v.places[m].Key(name), CodeMatch, "write the values in a list",
					"%s %q: placeholders are not expanded here", what, name)
			}
		}
		check(at, name, exact)
	}
	return files
}

func (l *Values) decodeNode(d *decoder, n ast.Node) {
	if b, ok := n.(*ast.BoolNode); !ok {
		var elements []valueElement
		d.value(n, reflect.ValueOf(&elements).Elem(), field{key: "a value"})
		for _, e := range elements {
			*l = append(*l, string(e))
		}
		if len(*l) == 0 && !d.failed[n] {
			d.errorf(n, CodeEmpty, "write false (in Go, config.Absent) for a name that must be absent", "this list has no value")
		}
		if slices.Contains(*l, anyValue) {
			d.errorf(n, CodeEmpty, "write true if any value will do", "the pattern is empty, so it would match every value")
		}
	} else if b.Value {
		*l = Values{anyValue}
	}
}

// MarshalText formats the list of values as it would be written in the YAML configuration.
func (l Values) MarshalText() ([]byte, error) { return []byte(valuesText(l)), nil }

// MarshalText writes the network or the name of the file.
func (n Network) MarshalText() ([]byte, error) {
	if n.File != "" {
		return []byte("file " + n.File), nil
	}
	return n.Prefix.MarshalText()
}

// keyAt returns the position of a key in a YAML mapping. The first argument points to the field that the mapping was
// decoded into.
func (v *validator) keyAt(at any, key string) Node { return v.places[at].key(key) }

func (v *validator) matchHeader(at Node, name string, exact []string) {
	switch {
	case !validToken(name):
		v.errorNode(at, CodeMatch, hintForValue("routes.*.match.header", name, ""), "%q is not the name of a header", name)
	case slices.ContainsFunc(exact, func(value string) bool { return !validField(value) }):
		v.errorNode(at, CodeMatch, "write the value without them",
			"header %q: a value never has a control character or leading or trailing space", name)
	case !strings.EqualFold(name, "upgrade"):
		// Check that the header is not removed before routing. Upgrade is exempt: although it is hop-by-hop, the proxy
		// keeps its value for routes to match.
		v.arrives(at, CodeMatch, name)
	}
}

func (v *validator) matchCookie(at Node, name string, exact []string) {
	impossible := func(value string) bool { return !validField(value) || strings.Contains(value, ";") }
	if !validToken(name) || slices.ContainsFunc(exact, impossible) {
		v.errorNode(at, CodeMatch, "write cookie: { NAME: VALUE }", "no request has a cookie %q with such a value", name)
	}
}

func (v *validator) matchCertificate(at Node, name string, _ []string) {
	if !slices.Contains([]string{"subject", "common_name", "dns", "uri", "email"}, name) {
		v.errorNode(at, CodeMatch, "write subject, common_name, dns, uri or email", "a condition cannot test a certificate's %q", name)
	}
}

// matchQuery rejects names and values that cannot occur in a decoded query.
func (v *validator) matchQuery(at Node, name string, exact []string) {
	if strings.HasPrefix(name, "?") {
		v.errorNode(at, CodeMatch, "write "+name[1:], "query parameter %q: the ? is not part of the name", name)
	}
	if escaped := percentEscape.FindString(name + " " + strings.Join(exact, " ")); escaped != "" {
		v.errorNode(at, CodeMatch, "write the character itself",
			"query parameter %q: queries are compared without escapes such as %s", name, escaped)
	}
}

// arrives checks a setting that reads the named request header. The proxy removes some headers, such as hop-by-hop
// ones, before any setting can read them. Naming such a header is an error.
func (v *validator) arrives(at Node, code, name string) {
	plain := strings.ReplaceAll(name, "_", "-")
	switch {
	case !validToken(name): // already reported
	case strings.Contains(name, "*"):
		v.errorNode(at, code, "write the whole name", "header %q: * is not a wildcard in a name", name)
	case strings.EqualFold(name, "host"):
		v.errorNode(at, code, "", "header %q is not compared as a header; match: { host: NAME } compares it", name)
	case isHopByHop(name):
		v.errorNode(at, code, "", "header %q is hop-by-hop, so it is never compared", name)
	case name == plain, v.config.ProxyHeaders.Keeps(name) && (v.config.ProxyHeaders.Underscores || len(v.config.Trusted.From) == 0):
	case readsLikeOwned(name):
		v.errorNode(at, code, "write "+plain, "header %q is always dropped from requests: some backends would read it as %s", name, plain)
	default:
		v.errorNode(at, code, "set proxy_headers: { underscores: true }",
			"header %q is dropped from requests because of its underscore: some backends would read it as %s", name, plain)
	}
}

// isHopByHop reports whether a field is removed before a request is routed (RFC
// 9110 section 7.6.1).
func isHopByHop(name string) bool {
	return slices.Contains([]string{"connection", "http2-settings", "keep-alive", "proxy-connection",
		"te", "transfer-encoding", "upgrade"}, strings.ToLower(name))
}

func (v *validator) routeListener(name *string) {
	switch l := v.listenerOf[*name]; {
	case v.failed[v.places[&v.config.Listeners].node]: // the listeners failed to decode
	case l == nil:
		v.errorf(name, CodeRouteListener, nearest(*name, keys(v.listenerOf)), "route matches listener %q, which does not exist", *name)
	case !l.Protocol.HasRoutes():
		v.errorf(name, CodeRouteListener, "set pool in the listener instead",
			"listener %q has protocol %s, which has no routes", *name, l.Protocol)
	}
}

// host checks a host condition, which must be an exact name, "*.suffix", "prefix.*" or a regular expression. It also
// normalises names and wildcards for comparison: lower case, without a trailing dot.
func (v *validator) host(host *string) {
	if pattern, ok := strings.CutPrefix(*host, "~"); ok {
		if problem, hint := hostPatternProblem(pattern); problem != "" {
			v.errorf(host, CodeMatch, hint, "host %s %s", quote(*host), problem)
		}
		return
	}
	if prefix, ok := strings.CutSuffix(strings.ToLower(*host), ".*"); ok && isHostPattern(prefix+".x") {
		*host = prefix + ".*"
		return
	}
	name, wildcard := strings.CutPrefix(*host, "*.")
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if inner, ok := strings.CutPrefix(name, "["); ok && !wildcard {
		if a, err := netip.ParseAddr(strings.TrimSuffix(inner, "]")); err == nil && a.Is6() && a.Zone() == "" &&
			strings.HasSuffix(inner, "]") {
			*host = "[" + a.String() + "]"
			return
		}
	}
	if !isHostPattern(name) {
		v.errorf(host, CodeMatch, hintForValue("routes.*.match.host.*", *host, hostPatternHint(name)),
			"%q is not a valid host pattern", *host)
		return
	}
	if wildcard {
		name = "*." + name
	}
	*host = name
}

func (v *validator) method(method *string) {
	upper := strings.ToUpper(*method)
	hint := hintForValue("routes.*.match.method.*", *method, "")
	switch {
	case !validToken(*method) || len(*method) > 64 || hint != "":
		v.errorf(method, CodeMatch, hint, "%q is not a method", *method)
	case *method != upper:
		v.errorf(method, CodeMatch, "write "+upper, "%q is never sent: methods are in capitals", *method)
	}
}

func (v *validator) matchPath(p *string) {
	if !v.has(p) {
		return
	}
	problem, hint := "", ""
	if pattern, ok := strings.CutPrefix(*p, "~"); ok {
		problem, hint = patternProblem(pattern)
	} else {
		problem, hint = PathProblem(strings.TrimPrefix(*p, "="))
	}
	if problem != "" {
		v.errorf(p, CodeMatch, hintForValue("routes.*.match.path", *p, hint), "path %s %s", quote(*p), problem)
	}
}

// quote is like %q, but does not double backslashes, which are common in regular expressions.
func quote(s string) string {
	if strings.Contains(s, `"`) || !strconv.CanBackquote(s) {
		return strconv.Quote(s)
	}
	return `"` + s + `"`
}

// PathPatternProblem is PathProblem for a regular expression.
func PathPatternProblem(pattern string) (problem, hint string) { return patternProblem(pattern) }

// PathProblem says why a configured prefix or exact path matches no request, and what to write instead. It returns ""
// if the path can match.
func PathProblem(path string) (problem, hint string) { return problemOfPath(path) }
