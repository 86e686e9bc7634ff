package handler

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/config"
)

func TestExplainSaysThatANameDemandsACertificate(t *testing.T) {
	t.Parallel()
	c, err := config.Parse([]byte(strings.ReplaceAll(`
listeners:
  web: { bind: ":443", protocol: https, tls: TLS }
  mq: { bind: ":8883", protocol: tls, server_names: { p.example: app }, tls: TLS }
routes: [{ match: { host: p.example, certificate: { common_name: courier } }, pool: app }, { match: { host: a.example }, pool: app }]
pools: { app: { backends: ["10.0.0.1:80"] } }`,
		"TLS", "{ certificates: [{ cert: a.pem, key: a.key }], names: { p.example: { client_ca: ca.pem } } }")), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for url, want := range map[string]bool{"https://p.example/": true, "tls://p.example:8883": true, "https://a.example/": false} {
		e, err := ExplainFile(c, nil, admin.ExplainRequest{URL: url})
		if err != nil || strings.Contains(e.Verdict, "demands a client certificate") != want {
			t.Errorf("%s: got %q, %v", url, e.Verdict, err)
		}
		if url == "https://p.example/" && !strings.HasPrefix(e.Routes[0].Why, "may match") {
			t.Errorf("the route with a condition on the certificate: got %q", e.Routes[0].Why)
		}
	}
}
