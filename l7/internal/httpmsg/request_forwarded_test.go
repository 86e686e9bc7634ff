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
