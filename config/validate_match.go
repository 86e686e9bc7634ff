package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/config/internal/paths"
)

func (v *validator) match(m *Match) {
	for i := range m.Listener {
		v.routeListener(&m.Listener[i])
	}
	v.conditions(&m.Conditions)
	if m.Not == nil {
		return
	}
	v.conditions(m.Not)
	if m.Not.matchesAll() {
		v.errorf(&m.Not, CodeMatch, "remove not", "not has no conditions, so the route matches no request")
	}
}

// matchesAll reports whether there is no condition.
func (c *Conditions) matchesAll() bool {
	return (c.Path == "" || c.Path == "/") && len(c.Client)+len(c.Host)+len(c.Method)+len(c.Header)+len(c.Query) == 0
}

func (v *validator) conditions(m *Conditions) {
	for i := range m.Host {
		v.host(&m.Host[i])
	}
	for i := range m.Method {
		v.method(&m.Method[i])
	}
	v.matchPath(&m.Path)
	for _, name := range keys(m.Header) {
		v.matchHeader(v.keyAt(&m.Header, name), name, m.Header[name])
	}
	for _, name := range keys(m.Query) {
		v.matchQuery(v.keyAt(&m.Query, name), name, m.Query[name])
	}
}

// keyAt is the place of a key in the mapping that was decoded into at.
func (v *validator) keyAt(at any, key string) Node { return v.places[at].key(key) }

func (v *validator) matchHeader(at Node, name, value string) {
	switch {
	case !validToken(name):
		v.errorNode(at, CodeMatch, suggest("routes.*.match.header", name, ""), "%q is not the name of a header", name)
	case !validField(value):
		v.errorNode(at, CodeMatch, "write the value without them", "header %q: no value has a control character or outer space", name)
	default:
		v.arrives(at, CodeMatch, name)
	}
}

// matchQuery refuses what a decoded query never holds.
func (v *validator) matchQuery(at Node, name, value string) {
	if strings.HasPrefix(name, "?") {
		v.errorNode(at, CodeMatch, "write "+name[1:], "query parameter %q: the ? is no part of the name", name)
	}
	if escaped := paths.Escape.FindString(name + " " + value); escaped != "" {
		v.errorNode(at, CodeMatch, "write the character itself", "query parameter %q: queries are compared without escapes such as %s", name, escaped)
	}
}

// arrives refuses to go by a field that requests never have.
func (v *validator) arrives(at Node, code, name string) {
	plain := strings.ReplaceAll(name, "_", "-")
	switch {
	case !validToken(name): // which was said
	case strings.EqualFold(name, "host"):
		v.errorNode(at, code, "", "header %q is not compared as a header; match: { host: NAME } compares it", name)
	case isHopByHop(name):
		v.errorNode(at, code, "", "header %q ends at this proxy and is never compared", name)
	case v.config.ProxyHeaders.Keeps(name):
	case readsLikeOwned(name):
		v.errorNode(at, code, "write "+plain, "header %q is always dropped from requests: some backends would read it as %s", name, plain)
	default:
		v.errorNode(at, code, "set proxy_headers: { underscores: true }", "header %q is dropped from requests for its underscore: some backends would read it as %s", name, plain)
	}
}

// isHopByHop reports whether a field is removed before a request is routed (RFC
// 9110 section 7.6.1).
func isHopByHop(name string) bool {
	return slices.Contains([]string{"connection", "http2-settings", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"}, strings.ToLower(name))
}

func (v *validator) routeListener(name *string) {
	switch l := v.listenerOf[*name]; {
	case v.failed[v.places[&v.config.Listeners].node]: // none of them is known
	case l == nil:
		v.errorf(name, CodeRouteListener, nearest(*name, keys(v.listenerOf)), "route matches listener %q, which does not exist", *name)
	case !l.Protocol.HasRoutes():
		v.errorf(name, CodeRouteListener, "set pool in the listener instead", "listener %q has protocol %s, which has no routes", *name, l.Protocol)
	}
}

// host requires an exact name or *.suffix and brings it into the form in which hosts
// are compared: lower case, without a dot at its end.
func (v *validator) host(host *string) {
	name, wildcard := strings.CutPrefix(*host, "*.")
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if inner, ok := strings.CutPrefix(name, "["); ok && !wildcard {
		if a, err := netip.ParseAddr(strings.TrimSuffix(inner, "]")); err == nil && a.Is6() && a.Zone() == "" && strings.HasSuffix(inner, "]") {
			*host = "[" + a.String() + "]"
			return
		}
	}
	if !isHostName(name) {
		v.errorf(host, CodeMatch, suggest("routes.*.match.host.*", *host, hostHint(name)), "%q is not a host to match", *host)
		return
	}
	if wildcard {
		name = "*." + name
	}
	*host = name
}

// isHostName reports whether a Host field may name s, which is no IPv6 address.
func isHostName(s string) bool {
	return s != "" && s != "_" && len(s) <= 253 && !strings.HasPrefix(s, ".") && !strings.Contains(s, "..") &&
		!strings.ContainsFunc(s, func(r rune) bool {
			return !('a' <= r && r <= 'z' || '0' <= r && r <= '9' || strings.ContainsRune("-._~!$&'()+;=", r))
		})
}

// hostHint guesses what was meant by a host that can't be matched.
func hostHint(name string) string {
	_, err := netip.ParseAddr(name)
	switch {
	case err == nil:
		return fmt.Sprintf("write %q", "["+name+"]")
	case strings.Contains(name, "*"):
		return "a wildcard is *. and the rest of the name"
	case strings.ContainsFunc(name, func(r rune) bool { return r > 0x7e }):
		return "write it as DNS has it, xn--..."
	case strings.Contains(name, ":"):
		return "hosts match without their port"
	}
	return ""
}

func (v *validator) method(method *string) {
	upper := strings.ToUpper(*method)
	hint := suggest("routes.*.match.method.*", *method, "")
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
		problem, hint = paths.PatternProblem(pattern)
	} else {
		problem, hint = PathProblem(strings.TrimPrefix(*p, "="))
	}
	if problem != "" {
		v.errorf(p, CodeMatch, suggest("routes.*.match.path", *p, hint), "path %s %s", quote(*p), problem)
	}
}

// quote is %q without doubled backslashes, of which regular expressions have many.
func quote(s string) string {
	if strings.Contains(s, `"`) || !strconv.CanBackquote(s) {
		return strconv.Quote(s)
	}
	return `"` + s + `"`
}

// PathProblem says why a prefix or exact path of a configuration matches no request,
// and what to write instead; "" when it may match some.
func PathProblem(path string) (problem, hint string) { return paths.Problem(path) }
