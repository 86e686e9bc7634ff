package daemon

import (
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/certs"
)

func TestChecksOfAPoolNamedByHostSendTheirOwnHost(t *testing.T) {
	for keys, want := range map[string]string{`, host: "shop.example:8443"`: "shop.example", "": ""} {
		c, err := config.Parse([]byte(`pools: { app: { tls: { insecure: true, server_name: "{host}" }, check: { tcp: true`+
			keys+` }, backends: [] } }`), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got := (monitor{}).reach(c.Pool("app"), c.Limits, new(certs.State).NewFiles(nil)).TLS.ServerName; got != want {
			t.Errorf("the server name is %q, want %q", got, want)
		}
	}
}
