package proxy

import (
	"crypto/tls"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/certs"
)

func TestAHandshakeWaitsForACertificateOnDemand(t *testing.T) {
	const document = `
acme: { on_demand: { domains: ["*.apps.example"] } }
listeners: { web: { bind: "127.0.0.1:1", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }] } } }
routes: [{ respond: { status: 204 } }]
`
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, document)
	result := make(chan error)
	go func() {
		c, err := tls.Dial("tcp", l.addr, &tls.Config{RootCAs: a.Pool(), ServerName: "Shop.apps.example"})
		if err == nil {
			c.Close()
		}
		result <- err
	}()
	var names []string
	for end := time.Now().Add(patience); len(names) == 0 && time.Now().Before(end); time.Sleep(time.Millisecond) {
		names = requestedDomains(&l.proxy.engine.Certificates)
	}
	if !slices.Equal(names, []string{"shop.apps.example"}) {
		t.Fatalf("the supervisor gets the requests %q", names)
	}
	cert, key := a.issue("new", names[0])
	file, _ := config.CertificateFiles{ACME: names}.Files()
	l.files = maps.Clone(l.files)
	l.files[file] = append(cert, key...)
	l.configure(document)
	if err := <-result; err != nil {
		t.Error(err)
	}
	if names := l.proxy.CertificateRequests(); len(names) > 0 {
		t.Errorf("requested again: %v", names)
	}
}

func requestedDomains(p *certs.State) (all []string) {
	for _, r := range p.CertificateRequests() {
		all = append(all, r.Domain)
	}
	return all
}

func TestServerNamesThatCannotGetACertificateAreNotRequested(t *testing.T) {
	t.Parallel()
	l := startLabTLS(t, newAuthority("ca"), labOptions{}, "acme: { on_demand: { domains: [b.example] } }\n"+listenerTLS("", closedPort(t)))
	l.dialTLS(&tls.Config{InsecureSkipVerify: true, ServerName: "stranger.example"})
	if got := requestedDomains(&l.proxy.engine.Certificates); len(got) > 0 {
		t.Errorf("requested %q", got)
	}
}
