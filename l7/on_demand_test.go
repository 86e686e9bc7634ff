package l7

import (
	"crypto/tls"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/share"
)

func TestAHandshakeWaitsForACertificateOnDemand(t *testing.T) {
	const document = `
acme: { on_demand: { domains: ["*.apps.example"] } }
listeners: { web: { bind: "127.0.0.1:1", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }] } } }
routes: [{ respond: { status: 204 } }]
`
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, document)
	l.setTimeouts(clientTimeouts{patience, patience, patience, patience})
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
		names = requestedDomains(&l.proxy.engine.certificates)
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

func TestOnlyTheFirstHandshakesWaitForACertificate(t *testing.T) {
	const wait = 8 * time.Second
	var p certificateStore
	now := time.Now()
	for _, c := range []struct {
		after time.Duration
		waits bool
	}{{0, true}, {wait - 1, true}, {wait, false}, {requestAgain - 1, false}, {requestAgain, true}} {
		if got := p.requested.begin("a.example", share.Client{}, now.Add(c.after), wait) != nil; got != c.waits {
			t.Errorf("after %s: waits %v, want %v", c.after, got, c.waits)
		}
	}
	if got := requestedDomains(&p); !slices.Equal(got, []string{"a.example", "a.example"}) {
		t.Errorf("requested %q", got)
	}
}

func requestedDomains(p *certificateStore) (all []string) {
	for _, r := range p.CertificateRequests() {
		all = append(all, r.Domain)
	}
	return all
}

func TestTheServerNamesOfOneClientLeaveRoomForThoseOfOthers(t *testing.T) {
	var p certificateStore
	r, now := &p.requested, time.Now()
	stranger, customer := share.Of(netip.MustParseAddrPort("192.0.2.1:1")), share.Of(netip.MustParseAddrPort("192.0.2.2:1"))
	for i := range maxRequested + 100 {
		r.begin(fmt.Sprint(i, ".example"), stranger, now, time.Second)
	}
	for _, name := range []string{"customer.example", "500.example"} {
		select {
		case <-r.begin(name, customer, now, time.Second).Value:
			t.Errorf("the handshake for %s does not wait", name)
		default:
		}
	}
	if r.waiting.Len() != maxCertificateWaits || len(r.names) != maxRequested {
		t.Errorf("%d handshakes wait for %d names", r.waiting.Len(), len(r.names))
	}
	if got := requestedDomains(&p)[:4]; !slices.Equal(got, []string{"0.example", "customer.example", "1.example", "500.example"}) {
		t.Errorf("the supervisor gets %q first", got)
	}
}

func TestServerNamesThatCannotGetACertificateAreNotRequested(t *testing.T) {
	l := startLabTLS(t, newAuthority("ca"), labOptions{}, "acme: { on_demand: { domains: [b.example] } }\n"+listenerTLS("", closedPort(t)))
	l.dialTLS(&tls.Config{InsecureSkipVerify: true, ServerName: "stranger.example"})
	if got := requestedDomains(&l.proxy.engine.certificates); len(got) > 0 {
		t.Errorf("requested %q", got)
	}
}
