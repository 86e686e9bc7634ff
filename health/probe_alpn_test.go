package health

import (
	"crypto/tls"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

func TestTLSChecksOfferTheProtocolOfThePoolOrNone(t *testing.T) {
	for name, c := range map[string]struct {
		target Target
		want   string
	}{
		"tcp":                   {Target{Check: &config.Check{TCP: true, TLS: true}}, ""},
		"http":                  {Target{Check: &config.Check{HTTP: "/", TLS: true}}, "http/1.1"},
		"tcp, pool with tls":    {Target{Check: &config.Check{TCP: true}, TLS: &tls.Config{}}, ""},
		"tcp, pool with http2":  {Target{Check: &config.Check{TCP: true}, TLS: &tls.Config{}, Protocol: config.HTTP2}, "h2"},
		"text, pool with http2": {Target{Check: &config.Check{TCP: true, Send: "x"}, TLS: &tls.Config{}, Protocol: config.HTTP2}, ""},
	} {
		if got := strings.Join(c.target.tlsConfig().NextProtos, ","); got != c.want {
			t.Errorf("%s: the check offers %q, want %q", name, got, c.want)
		}
	}
}

func TestAProbeVerifiesTheSameNameAsARequest(t *testing.T) {
	for address, want := range map[string]string{"10.0.0.1:443": "10.0.0.1", "[fe80::1%eth0]:443": "fe80::1", "unix:/run/a.sock": ""} {
		if got := testTarget(address).tlsConfig().ServerName; got != want {
			t.Errorf("%s: got %q, want %q", address, got, want)
		}
	}
}
