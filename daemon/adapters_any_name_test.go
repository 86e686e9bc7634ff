//go:build linux

package daemon

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/testing/certtest"
)

func TestChecksOfAPoolWithAnyServerNameVerifyTheCA(t *testing.T) {
	c, err := config.Parse([]byte(`pools: { app: { tls: { ca: ca.pem, server_name: "*" }, backends: [] } }`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	ca := certtest.New("ca")
	settings := (monitor{}).reach(c.Pool("app"), c.Limits, new(certs.State).NewFiles(map[string][]byte{c.Pools[0].TLS.CA: ca.PEM()})).TLS
	if settings.ServerName != "" {
		t.Errorf("probes send the server name %q", settings.ServerName)
	}
	for issuer, accepted := range map[*certtest.Authority]bool{ca: true, certtest.New("stranger"): false} {
		backend := httptest.NewUnstartedServer(http.NotFoundHandler())
		backend.TLS = &tls.Config{Certificates: []tls.Certificate{issuer.Issue(time.Hour, "n1", "n1.example").TLS()}}
		backend.StartTLS()
		conn, err := tls.Dial("tcp", backend.Listener.Addr().String(), settings)
		if (err == nil) != accepted {
			t.Errorf("%s: got %v", issuer.Certificate.Subject, err)
		}
		if err == nil {
			conn.Close()
		}
		backend.Close()
	}
}
