package bypass

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// request is a guessed request that the search runs through the router.
type request struct {
	listener           *config.Listener
	client             netip.Addr
	method, host, path string
	serverName         string // "" means the same as host
	query              string // with its "?"
	header             l7.Header
}

// Guessed requests use these reserved values (RFC 2606, RFC 5737) where no route condition requires a particular one.
const unknownHost = "any.example"

var stranger = netip.MustParseAddr("203.0.113.1")

// requestFor builds a request that is likely to satisfy all the given matches. The caller fills in the path. ok is
// false if the matches have no listener in common.
func (s *search) requestFor(matches ...*config.Match) (_ request, ok bool) {
	r := request{client: stranger, method: "GET", host: unknownHost}
	listeners, query := slices.Clone(s.listeners), url.Values{}
	var cookies []string
	for _, m := range matches {
		listeners = slices.DeleteFunc(listeners, func(l *config.Listener) bool {
			return len(m.Listener) > 0 && !slices.Contains(m.Listener, l.Name) && !slices.Contains(m.Listener, l.WrittenName())
		})
		if len(m.Host) > 0 && (r.host == unknownHost || !slices.Contains(m.Host, r.host) && !isHostPattern(m.Host[0])) {
			r.host = sampleHost(m.Host[0])
		}
		if len(m.SNI) > 0 {
			r.serverName = sampleHost(m.SNI[0])
		}
		if len(m.Method) > 0 && !slices.Contains(m.Method, r.method) {
			r.method = m.Method[0]
		}
		if len(m.Client) > 0 {
			r.client = s.sampleClient(m.Client[0])
		}
		s.sampleValues(m.Header, func(name, value string) { r.header.Add(name, value) })
		s.sampleValues(m.Cookie, func(name, value string) { cookies = append(cookies, name+"="+value) })
		s.sampleValues(m.Query, query.Set)
	}
	if len(listeners) == 0 {
		return r, false
	}
	// Prefer an HTTPS listener, because a site's plain HTTP listener often only redirects.
	r.listener = listeners[max(0, slices.IndexFunc(listeners, func(l *config.Listener) bool { return l.Protocol == config.ListenHTTPS }))]
	if len(cookies) > 0 {
		// Join the cookies into one header, because `lbctl explain` accepts only one value per header.
		r.header.Add("cookie", strings.Join(cookies, "; "))
	}
	if len(query) > 0 {
		r.query = "?" + query.Encode()
	}
	return r, true
}

func (r request) build() *l7.Request {
	out := &l7.Request{Method: r.method, Scheme: string(r.listener.Protocol), Host: r.host, Target: r.path + r.query,
		Listener: r.listener.Name, Client: netip.AddrPortFrom(r.client, 0)}
	if r.listener.TLS != nil {
		out.ServerName = cmp.Or(r.serverName, r.host)
	}
	for _, f := range r.header {
		if strings.EqualFold(f.Name, "upgrade") {
			out.Upgrade = f.Value
		} else {
			out.Header.Add(f.Name, f.Value)
		}
	}
	return out
}

// String returns the request with the values that `lbctl explain` needs.
func (r request) String() string {
	scheme, host := string(r.listener.Protocol), r.host
	if port := r.listener.Bind.Port(); port != urlpath.DefaultPort(scheme) {
		host += fmt.Sprint(":", port)
	}
	text := fmt.Sprintf("%s %s://%s%s%s", r.method, scheme, host, r.path, r.query)
	if r.listener.TLS != nil && r.serverName != "" && r.serverName != r.host {
		text += " with the server name " + r.serverName
	}
	if r.client != stranger {
		text += " from " + r.client.String()
	}
	for _, f := range r.header {
		text += fmt.Sprintf(" with %q", f.Name+": "+f.Value)
	}
	return text
}

func sampleHost(host string) string {
	if pattern, ok := strings.CutPrefix(host, "~"); ok {
		host = textsOf(pattern)[0]
	}
	if strings.HasPrefix(host, ".") {
		host = "*" + host
	}
	if strings.HasSuffix(host, ".") {
		host += "*"
	}
	return cmp.Or(strings.ReplaceAll(host, "*", "x"), unknownHost)
}

func (s *search) sampleClient(n config.Network) netip.Addr {
	if n.File == "" {
		return n.Prefix.Addr()
	}
	if list, err := s.router.Files.List(n.File); err == nil && len(list) > 0 {
		return list[0].Addr()
	}
	return stranger
}

func (s *search) sampleValues(conditions map[string]config.Values, add func(name, value string)) {
	for _, name := range slices.Sorted(maps.Keys(conditions)) {
		if len(conditions[name]) == 0 {
			continue
		}
		value := conditions[name][0]
		if pattern, ok := strings.CutPrefix(value, "~"); ok {
			value = cmp.Or(textsOf(pattern)[0], "x")
		} else if f, ok := config.AsValueFile(value); ok {
			value = s.router.Files.SampleValue(f)
		}
		add(name, value)
	}
}

// maxTexts limits how many sample strings are generated for one regular expression.
const maxTexts = 16

// samples returns example paths that match the given conditions. The conditions use the syntax of match.path.
func (s *search) samples(conditions []string) (paths []string) {
	for _, c := range conditions {
		pattern, ok := strings.CutPrefix(c, "~")
		if !ok {
			paths = append(paths, strings.TrimPrefix(c, "="))
			continue
		}
		if s.sampled[c] == nil {
			for _, text := range textsOf(pattern) {
				if !strings.HasPrefix(text, "/") {
					text = "/x" + text
				}
				s.sampled[c] = append(s.sampled[c], text)
			}
		}
		paths = append(paths, s.sampled[c]...)
	}
	return paths
}

// textsOf returns sample texts for a regular expression, covering its different alternatives. It always returns at
// least one.
func textsOf(pattern string) []string {
	re, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return []string{""}
	}
	return texts(re)
}

func texts(re *syntax.Regexp) (all []string) {
	switch re.Op {
	case syntax.OpLiteral:
		if re.Flags&syntax.FoldCase != 0 {
			return []string{strings.ToLower(string(re.Rune))}
		}
		return []string{string(re.Rune)}
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return []string{"x"}
	case syntax.OpCharClass:
		return []string{sampleOfClass(re.Rune)}
	case syntax.OpCapture, syntax.OpPlus, syntax.OpStar:
		return texts(re.Sub[0])
	case syntax.OpQuest:
		all = append([]string{""}, texts(re.Sub[0])...)
	case syntax.OpRepeat:
		for _, text := range texts(re.Sub[0]) {
			all = append(all, strings.Repeat(text, re.Min))
		}
	case syntax.OpAlternate:
		for _, sub := range re.Sub {
			all = append(all, texts(sub)...)
		}
	case syntax.OpConcat:
		all = []string{""}
		for _, sub := range re.Sub {
			heads := all
			all = nil
			for _, tail := range texts(sub) {
				for _, head := range heads {
					all = append(all, head+tail)
				}
			}
			all = all[:min(len(all), maxTexts)]
		}
	default: // an anchor, or the empty text
		return []string{""}
	}
	return all[:min(len(all), maxTexts)]
}

// sampleOfClass returns a character from a regexp character class, preferably one that needs no escaping.
func sampleOfClass(ranges []rune) string {
	for _, c := range "xa1" {
		for pair := range slices.Chunk(ranges, 2) {
			if pair[0] <= c && c <= pair[1] {
				return string(c)
			}
		}
	}
	if i := slices.IndexFunc(ranges, unicode.IsGraphic); i >= 0 {
		return string(ranges[i])
	}
	return ""
}

// combinations merges two sample paths in several ways. Each sample matches one path condition, and the aim is to guess
// a path that matches both.
func combinations(a, b string) []string {
	return append(withTails(a, b), withTails(b, a)...)
}

// withTails returns path, and path followed by each suffix of other that begins with a slash. For example, /a and /b/c
// give /a, /a/b/c and /a/c. A final "x" in path stands for any text, so each suffix is also tried in place of that "x".
func withTails(path, other string) []string {
	all := []string{path}
	for i := range len(other) {
		if other[i] != '/' {
			continue
		}
		all = append(all, strings.TrimSuffix(path, "/")+other[i:])
		if head, ok := strings.CutSuffix(path, "x"); ok {
			all = append(all, strings.TrimSuffix(head, "/")+other[i:])
		}
	}
	return all
}
