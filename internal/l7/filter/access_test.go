package filter

import (
	"errors"
	"net/http"
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// allows reports whether the filter allows a request of a client.
func allows(t testing.TB, f *l7.Filter, client string) bool {
	t.Helper()
	addr := netip.AddrPort{}
	if client != "" {
		addr = netip.AddrPortFrom(netip.MustParseAddr(client), 1)
	}
	res, err := f.Request(&l7.Session{Request: &l7.Request{Client: addr}})
	var e *l7.Error
	if res != nil || err != nil && (!errors.As(err, &e) || e.Status != 403 || e.Reason != lb.AccessDenied) {
		t.Errorf("got %v, %v", res, err)
	}
	return err == nil
}

func TestAccess(t *testing.T) {
	for _, c := range []struct {
		name, config    string
		allowed, denied []string
	}{
		{"an allow list denies all others", `allow: [10.0.0.0/8, "2001:db8::/32"]`,
			[]string{"10.1.2.3", "::ffff:10.1.2.3", "2001:db8::1"}, []string{"11.0.0.1", "2001:db9::1", ""}},
		{"a deny list allows all others", `deny: [10.0.0.0/8]`, []string{"11.0.0.1", "::1", ""}, []string{"10.0.0.1"}},
		{"the longest prefix decides", `{ allow: [10.0.0.0/8, 10.6.6.6/32], deny: [10.6.0.0/16] }`,
			[]string{"10.1.1.1", "10.6.6.6"}, []string{"10.6.6.7", "192.0.2.1"}},
		{"a deny list inside an allow list", `{ allow: [0.0.0.0/0], deny: [10.0.0.0/8] }`, []string{"192.0.2.1"},
			[]string{"10.0.0.1", "::1"}},
	} {
		f := built(t, access, c.config)
		for _, client := range c.allowed {
			if !allows(t, &f, client) {
				t.Errorf("%s: %s is denied", c.name, client)
			}
		}
		for _, client := range c.denied {
			if allows(t, &f, client) {
				t.Errorf("%s: %s is allowed", c.name, client)
			}
		}
	}
}

func TestAccessRejectsAConnectionOnlyIfItCarriesNoRequests(t *testing.T) {
	f := built(t, access, `deny: [10.0.0.0/8]`)
	for client, denied := range map[string]bool{"10.0.0.1:1": true, "[::ffff:10.0.0.1]:1": true, "192.0.2.1:1": false} {
		for _, hasRequests := range []bool{false, true} {
			err := f.Connect(&l7.Conn{Client: netip.MustParseAddrPort(client), HasRequests: hasRequests})
			if (err != nil) != (denied && !hasRequests) {
				t.Errorf("%s, with requests: %v: got %v", client, hasRequests, err)
			}
		}
	}
}

// The result of a lookup equals that of a comparison with every network.
func TestAccessUsesTheClientThatTrustedProxiesName(t *testing.T) {
	p := proxytest.Start(t, All,
		"trusted: [127.0.0.0/8]\nroutes: [ { filters: [ access: { deny: [203.0.113.0/24] } ], respond: { body: in } } ]")
	for client, want := range map[string]int{"203.0.113.9": 403, "203.0.113.9, 198.51.100.1": 200, "198.51.100.1, 203.0.113.9": 403} {
		if res := get(t, p.URL, "X-Forwarded-For", client); res.StatusCode != want {
			t.Errorf("%s: got %d, want %d", client, res.StatusCode, want)
		}
	}
	if res := get(t, p.URL); res.StatusCode != http.StatusOK {
		t.Errorf("got %d", res.StatusCode)
	}
}

func TestAccessRejectsWrongSettings(t *testing.T) {
	refuses(t, access, []refusal{
		{`{}`, `needs allow, deny or both`},
		{`{ allow: [10.0.0.0/8], deny: [10.0.0.0/8] }`, `10.0.0.0/8 is both allowed and denied`},
		{`{ allow: [10.0.0.1] }`, `"10.0.0.1" is not a network`},
		{`{ allow: [10.0.0.1/8] }`, `host bits set`},
		{`{ alow: [10.0.0.0/8] }`, `unknown key "alow"`},
	})
}

func BenchmarkAccess(b *testing.B) {
	f := built(b, access, `{ allow: [10.0.0.0/8, 192.168.0.0/16], deny: [10.6.0.0/16, 10.7.7.0/24] }`)
	s := &l7.Session{Request: &l7.Request{Client: netip.MustParseAddrPort("10.6.1.1:1")}}
	s.Request.Client = netip.MustParseAddrPort("10.8.1.1:1")
	b.ReportAllocs()
	for b.Loop() {
		f.Request(s)
	}
}
