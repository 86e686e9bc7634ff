package httpmsg

import (
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/l7"
)

func TestForwardedQuotesHostsThatAreNoTokens(t *testing.T) {
	for host, want := range map[string]string{
		"shop.example":      "for=192.0.2.1;proto=https;host=shop.example",
		"shop.example:8443": `for=192.0.2.1;proto=https;host="shop.example:8443"`,
		"[2001:db8::1]":     `for=192.0.2.1;proto=https;host="[2001:db8::1]"`,
		"":                  "for=192.0.2.1;proto=https",
	} {
		r := &l7.Request{Host: host, Scheme: "https", Client: netip.MustParseAddrPort("192.0.2.1:5000")}
		if got := string(appendForwarded(nil, &ForwardedFields{}, r)); got != want {
			t.Errorf("host %q: got %s, want %s", host, got, want)
		}
	}
}

func TestForwardedCanHaveTheLocalAddress(t *testing.T) {
	for local, want := range map[string]string{"[::ffff:192.0.2.9]:443": `"192.0.2.9:443"`, "[fe80::1%eth0]:443": `"[fe80::1]:443"`} {
		r := &l7.Request{Scheme: "https", Client: netip.MustParseAddrPort("192.0.2.1:5000"), Local: netip.MustParseAddrPort(local)}
		if got := string(appendForwarded(nil, &ForwardedFields{By: true}, r)); got != "for=192.0.2.1;proto=https;by="+want {
			t.Errorf("%s: got %s", local, got)
		}
	}
}
