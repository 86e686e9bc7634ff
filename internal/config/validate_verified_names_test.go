package config

import (
	"strings"
	"testing"
)

func TestAVerifiedNameSharesNoPoolWithClientsThatLackACertificate(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		pools, tls string
		isRefused  bool
	}{
		{"pool: a, server_names: { p.example: b }", "names: { p.example: CA }", false},
		{"pool: a", "client_ca: own.pem, names: { p.example: CA }", false},
		{"pool: a, server_names: { x.p.example: b, '*.p.example': b }", "names: { '*.p.example': CA }", false},
		{"pool: a", "client_ca: own.pem, client_auth: optional, names: { p.example: CA }", true},
		{"server_names: { p.example: a, q: a }", "names: { p.example: CA, q: { client_ca: q.pem, client_auth: optional } }", true},
		{"server_names: { x.p.example: a, q.example: a }", "names: { '*.p.example': CA }", true},
	} {
		text := "listeners: { mq: { bind: ':8883', protocol: tls, " + c.pools + ", tls: { certificates: [{ acme: [a.example] }], " +
			strings.ReplaceAll(c.tls, "CA", "{ client_ca: ca.pem }") + " } } }\n" +
			"pools: { a: { backends: ['10.0.0.1:1'] }, b: { backends: ['10.0.0.2:1'] } }"
		_, err := Parse([]byte(text), Options{})
		if (err != nil) != c.isRefused || err != nil && !strings.Contains(err.Error(), "clients without a certificate reach pool") {
			t.Errorf("%s with %s: got %v", c.pools, c.tls, err)
		}
	}
}
