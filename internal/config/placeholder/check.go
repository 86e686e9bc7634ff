package placeholder

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// GroupIndex returns the index of a group of a pattern by its name or number, or -1.
func GroupIndex(re *regexp.Regexp, name string) int {
	if len(name) == 1 && '1' <= name[0] && name[0] <= '9' && int(name[0]-'0') <= re.NumSubexp() {
		return int(name[0] - '0')
	}
	return re.SubexpIndex(name)
}

// Groups returns the numbers and names of the capture groups that all paths of a route have in common. Only patterns,
// which begin with "~", have groups.
func Groups(paths []string) (common []string) {
	for i, path := range paths {
		pattern, ok := strings.CutPrefix(path, "~")
		if !ok {
			return nil
		}
		re, err := regexp.Compile(pattern)
		if err != nil {
			return nil
		}
		if i == 0 {
			common = slices.Clone(re.SubexpNames())
			for n := range re.NumSubexp() {
				common = append(common, strconv.Itoa(n+1))
			}
		}
		common = slices.DeleteFunc(common, func(name string) bool { return GroupIndex(re, name) < 0 })
	}
	return common
}

// Problem describes the first unknown or ambiguous placeholder in t, or returns "". The arguments are the route's
// capture groups, and a function that suggests a correction for a misspelt name.
func (t *Template) Problem(groups []string, nearest func(word string, candidates []string) string) (problem, hint string) {
	for _, v := range t.Values() {
		switch isGroup := slices.Contains(groups, names[v.Kind]+v.Name); {
		case v.Kind != Group && isGroup:
			return v.String() + " is both a placeholder and a group of the route's pattern", "rename the group"
		case v.Kind != Group || isGroup:
		case len(v.Name) == 1 && '1' <= v.Name[0] && v.Name[0] <= '9':
			return "the path of the route has no group " + v.Name,
				"write match: { path: \"~^/old/(.*)\" }; each path of a list needs the group"
		default:
			hint = foreign[v.Name]
			if hint == "" {
				hint = nearest(v.Name, candidates(v.Name, groups))
			}
			if hint == "" {
				hint = "docs/reference/placeholders.md lists them; write {" + v.String() + "} for the literal text"
			}
			return "no placeholder " + v.String(), hint
		}
	}
	return "", ""
}

// foreign holds hints for names that other proxies use.
var foreign = map[string]string{
	"remote_addr": "write {client}", "remote_host": "write {client}", "remote_ip": "write {client}", "remote": "write {client}",
	"client_ip": "write {client}", "ip": "write {client}", "remote_port": "write {client.port}", "hostport": "write {authority}",
	"request_uri": "write {uri}", "http_host": "write {authority}", "args": "write {query}", "upstream_hostport": "write {backend}",
	"header": "write {header.NAME}", "cookie": "write {cookie.NAME}",
}

// candidates returns the valid names to compare with a misspelt one.
func candidates(name string, groups []string) []string {
	_, rest, _ := strings.Cut(name, ".")
	all := slices.Clone(groups)
	for _, known := range names[:Group] {
		if strings.HasSuffix(known, ".") {
			known += rest
		}
		all = append(all, known)
	}
	return all
}

// CacheProblem checks a filter's template on a route with a cache. A placeholder must not let one client influence the
// cached response that other clients get. CacheProblem describes the first unsafe placeholder, or returns "". `keyed`
// lists the headers in the cache key, and `after` says whether the filter runs after the cache.
//
// If the filter runs before the cache, the key is built from the changed request. The key always includes the host and
// the path, but it includes only the listed headers.
//
// If the filter runs after the cache, it sees only the request that fetches from the backend. All clients then share
// the response to that one request.
func (t *Template) CacheProblem(keyed []string, after bool) (problem, hint string) {
	use := t.Use
	inKey := slices.ContainsFunc(keyed, func(name string) bool { return strings.EqualFold(name, use.Field) })
	for _, v := range t.Values() {
		switch {
		case use.Into == Key, use.Into == Target, use.BeforeCache, v.Kind == Scheme, v.Kind == Node, v.Kind == Backend && after:
		case after:
			return fmt.Sprintf("%s from one request would end up in the response that the cache serves to all clients",
				v), "move this filter before cache"
		case use.Into == ResponseField:
		case v.Kind == Backend:
			return "{backend} is not known when cache builds its key", "move this filter after cache"
		case use.Into != RequestField && !v.Kind.isInURL():
			return fmt.Sprintf("with %s in the URL that cache stores, a purge of the client's URL could not find the response", v),
				"send the value in a header, and name that in cache: { key: { header: [...] } }"
		case use.Into == RequestField && !inKey:
			return fmt.Sprintf("the backend's response could depend on %s in %s, but the cache would store one response for all values",
					v, use.Field),
				cacheHint(v.Kind, use.Field)
		}
	}
	return "", ""
}

// cacheHint returns advice for the operator when a filter puts a placeholder into a request header, but the cache key
// does not include that header.
func cacheHint(k Kind, field string) string {
	switch {
	case k == Client && strings.EqualFold(field, "x-real-ip"):
		return "write proxy_headers: { real_ip: true } at the top of the file instead"
	case k == Port && strings.EqualFold(field, "x-forwarded-port"):
		return "write proxy_headers: { port: true } at the top of the file instead"
	case k == Client || k == ClientPort:
		// Do not suggest adding the header to the cache key, because then no two clients would share a response.
		return "remove the header; backends get the address in X-Forwarded-For, and with proxy_headers: { real_ip: true } in X-Real-IP"
	}
	return fmt.Sprintf("write cache: { key: { header: [%s] } } to store one for each value, or remove the header", field)
}

func (k Kind) isInURL() bool {
	return k == Host || k == Authority || k == Path || k == Query || k == URI || k == URL || k == Parameter || k == Group
}

// IsIn reports whether an uncompiled text contains a known placeholder, such as {host}.
func IsIn(text string) bool {
	t, err := Parse(text, Use{Into: RequestField})
	return err == nil && slices.ContainsFunc(t.Values(), func(v Value) bool { return v.Kind != Group })
}
