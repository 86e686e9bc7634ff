package stock

import (
	"crypto/tls"
	"net/netip"
	"net/url"
	"path"
	"regexp"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/config/placeholder"
	"github.com/cirque-lb/lb/internal/l7/clientip"
	"github.com/cirque-lb/lb/l7"
)

func sessionFor(target string, h ...l7.Field) *l7.Session {
	s := &l7.Session{
		Request: &l7.Request{Method: "GET", Scheme: "https", Host: "Shop.Example:8443", Target: target, Header: h,
			Client: netip.MustParseAddrPort("[::ffff:192.0.2.7]:40000"), Local: netip.MustParseAddrPort("10.0.0.1:8443"),
			ServerName: "shop.example", Certificate: "CN=ann", TLSVersion: tls.VersionTLS13},
		Backend: &l7.Backend{Address: "10.0.1.1:80"},
	}
	Of(s).Route = &Route{Patterns: []*regexp.Regexp{regexp.MustCompile(`^/old(?P<rest>.*)`)}}
	return s
}

func expanded(t interface{ Fatal(...any) }, s *l7.Session, text string, use placeholder.Use) string {
	template, err := placeholder.Parse(text, use)
	if err != nil {
		t.Fatal(err)
	}
	got, err := Of(s).Expand(template)
	if err != nil {
		return "400"
	}
	return got
}

var (
	intoField  = placeholder.Use{Into: placeholder.RequestField, Field: "x-a"}
	intoCookie = placeholder.Use{Into: placeholder.ResponseField, Field: "Set-Cookie"}
	intoTarget = placeholder.Use{Into: placeholder.Target}
	intoHost   = placeholder.Use{Into: placeholder.BackendHost}
	intoKey    = placeholder.Use{Into: placeholder.Key}
)

func TestPlaceholdersAreEscapedForTheirDestination(t *testing.T) {
	for _, c := range []struct {
		use                placeholder.Use
		text, target, want string
	}{
		{intoField, "{client} {client.port} {scheme} {host} {port} {method}", "/", "192.0.2.7 40000 https shop.example 8443 GET"},
		{intoField, "{tls.version} {tls.server_name} {tls.subject} {backend}", "/", "TLSv1.3 shop.example CN=ann 10.0.1.1:80"},
		{intoField, "{path} {query} {uri} {1} {rest}", "/old/a%2Fb?x=%20", "/old/a%2Fb x=%20 /old/a%2Fb?x=%20 /a%2Fb /a%2Fb"},
		{intoField, "{query.none|cookie.c|header.x-in} {header.X-In}", "/", "d a/b"},
		{intoField, "{query.a}", "/?%61=+x%0D%0Ay:+1%00&a=2", "x%0D%0Ay: 1%00"},
		{intoField, `{"a":{"b":1}} {{host}} ${host} {}`, "/", `{"a":{"b":1}} {host} ${host} {}`},
		{intoCookie, "l={query.l}; Path=/", "/?l=en%3B+Domain%3Devil", "l=en%3B%20Domain=evil; Path=/"},
		{intoTarget, "/t/{header.x-in}/{query.a}", "/?a=%3F%23%25", "/t/a%2Fb/%3F%23%25"},
		{intoTarget, "/t/{query.a}/x", "/?a=..", "400"},
		{intoTarget, "/t/{query.a}/x", "/?a=a/../..", "400"},
		{intoTarget, "/t/{query.a}/x", "/", "400"},
		{intoTarget, "/t/{rest}", "/old../secret", "400"},
		{intoTarget, "/t{rest}", "/other", "400"},
		{intoTarget, "/t{path}", "/a/../b", "/t/b"},
		{intoTarget, "{path}", `/old\x`, "/old%5Cx"},
		{intoTarget, "/{rest}", "/old/evil.example", "/evil.example"},
		{intoTarget, "/in?to={uri}&q={1}&{query}", "/old/a&b%20?c=1&d", "/in?to=%2Fold%2Fa%26b%2520%3Fc%3D1%26d&q=/a%26b%20&c=1&d"},
		{intoHost, "{cookie.c}.{host}", "/", "d.shop.example"},
		{intoHost, "{query.a}.internal", "/?a=evil.example:80/", "400"},
		{intoHost, "{query.a}.internal", "/", "400"},
		{intoKey, "{path} {1} {query.a}", "/x/../old/%40?a=%62", "/old/@ /@ b"},
		{intoKey, "{query.a}", "/?a=1&a=2", "400"},
	} {
		s := sessionFor(c.target, l7.Field{Name: "x-in", Value: "a/b"}, l7.Field{Name: "Cookie", Value: `cc=1; c="d"`},
			l7.Field{Name: "X-Real-IP", Value: "1.1.1.1"})
		if got := expanded(t, s, c.text, c.use); got != c.want {
			t.Errorf("%s for %s: got %q, want %q", c.text, c.target, got, c.want)
		}
	}
}

func TestPlaceholdersFollowTrustedProxies(t *testing.T) {
	s := sessionFor("/", l7.Field{Name: "X-Forwarded-For", Value: "2001:db8::1"}, l7.Field{Name: "X-Forwarded-Proto", Value: "http"})
	Attach(s, nil, &clientip.Proxies{Networks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}})
	s.Request.Client = netip.MustParseAddrPort("192.0.2.7:40000")
	const want = "2001:db8::1 [] http http"
	if got := expanded(t, s, "{client} [{client.port}] {scheme} {header.x-forwarded-proto}", intoField); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Package net/url is the model of a client or backend that reads the result.
func TestNoInputLeavesItsPermitInAURLOrAHeader(t *testing.T) {
	alphabet := []string{"/", ".", "..", `\`, "%2e", "%2F", "%", "?", "#", "&", "=", ";", "\r\n", " ", "a"}
	pieces := rapid.SliceOfN(rapid.SampledFrom(alphabet), 0, 5)
	rapid.Check(t, func(t *rapid.T) {
		value := strings.Join(pieces.Draw(t, "parameter"), "")
		rest := strings.NewReplacer("?", "", "#", "", "\r\n", "", " ", "").Replace(strings.Join(pieces.Draw(t, "path"), ""))
		s := sessionFor("/old" + rest + "?v=" + url.QueryEscape(value))
		if got := expanded(t, s, "{query.v}", intoField); strings.ContainsAny(got, "\r\n") {
			t.Fatalf("the header is %q", got)
		}
		if got := expanded(t, s, "{rest}", intoTarget); strings.HasPrefix(got, "//") || strings.Contains(got, `\`) {
			t.Fatalf("%q names a host", got)
		}
		for _, text := range []string{"/safe/{query.v}?v={query.v}", "/safe/{rest}?v={query.v}"} {
			got := expanded(t, s, text, intoTarget)
			if got == "400" {
				continue
			}
			u, err := url.Parse(got)
			if err != nil || !strings.HasPrefix(path.Clean(u.Path)+"/", "/safe/") ||
				u.Fragment != "" || len(u.Query()) != 1 || u.Query().Get("v") != value {
				t.Fatalf("%s becomes %q (%v)", text, got, err)
			}
		}
	})
}

func TestPlaceholdersAllocateNothing(t *testing.T) {
	s := sessionFor("/old/a?q=%20x", l7.Field{Name: "x-in", Value: "a/b"}, l7.Field{Name: "Cookie", Value: "c=d"})
	for _, use := range []placeholder.Use{intoField, intoTarget, intoKey} {
		template, err := placeholder.Parse("{path}?{client}{client.port}{scheme}{port}{method}{uri}"+
			"{query.q}{header.x-in}{cookie.c}{tls.version}{host}", use)
		if err != nil {
			t.Fatal(err)
		}
		s.Request.Host = "shop.example"
		if n := testing.AllocsPerRun(100, func() { Of(s).text = Of(s).text[:0]; Of(s).Expand(template) }); n != 0 {
			t.Errorf("destination %d: %v allocations", use.Into, n)
		}
	}
}
