package acme

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// permitter is the server of acme.on_demand.ask.
type permitter struct {
	mu     sync.Mutex // guards the fields below
	status int
	asked  []string
}

func (p *permitter) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.asked = append(p.asked, q.URL.Query().Get("domain"))
	w.WriteHeader(p.status)
}

func (p *permitter) respond(status int) { p.mu.Lock(); defer p.mu.Unlock(); p.status = status }

func (p *permitter) count() int { p.mu.Lock(); defer p.mu.Unlock(); return len(p.asked) }

// newProvider starts a rack with certificates on demand.
func newProvider(t *testing.T, more string) (*rack, *permitter) {
	r := newRack(t, "panel.example")
	p := &permitter{status: http.StatusOK}
	server := httptest.NewServer(p)
	t.Cleanup(server.Close)
	r.acme = ", on_demand: { ask: \"" + server.URL + "/permits?key=1\"" + more + " }"
	r.configure(r.ca.Directory, "panel.example")
	return r, p
}

// serves reports whether all nodes serve a certificate from the CA for a domain that is not listed.
func (r *rack) serves(domain string) bool {
	name, _ := config.CertificateFiles{ACME: []string{domain}}.Files()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.nodes {
		n.mu.Lock()
		text := string(n.files[name])
		n.mu.Unlock()
		if strings.Count(text, "BEGIN CERTIFICATE") < 2 {
			return false
		}
	}
	return true
}

func TestOneNodeOrdersACertificateOnDemand(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r, p := newProvider(t, "")
	r.start("one", "two", "three")
	for _, n := range r.nodes {
		n.request("customer.example") // clients reach all nodes
	}
	r.until("all nodes serve the certificate", func() bool { return r.serving() && r.serves("customer.example") })
	if n := r.orders(); n != 2 {
		t.Errorf("%d orders for 2 certificates", n)
	}
	if n := p.count(); n < 1 || n > 3 {
		t.Errorf("%d requests for a permission", n)
	}
	asked := p.count()
	r.clock.advance(70 * 24 * time.Hour) // pebble's certificates are valid for 90 days
	p.respond(http.StatusNotFound)
	if _, err := r.nodes[0].Renew("customer.example"); err != nil {
		t.Fatal(err)
	}
	r.until("the nodes drop the certificate of a former customer", func() bool {
		return p.count() > asked && !r.serves("customer.example")
	})
}

func TestACertificateOnDemandNeedsAPermission(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r, p := newProvider(t, ", domains: [\"*.apps.example\"], per_hour: 2")
	p.respond(http.StatusForbidden)
	r.start("")
	r.until("the certificate is issued", r.serving)
	n := r.nodes[0]
	n.request("other.example")
	r.until("the URL rejects the domain", func() bool { return p.count() == 1 })
	n.request("a.apps.example")
	r.until("a listed domain gets a certificate", func() bool { return r.serves("a.apps.example") })
	p.respond(http.StatusInternalServerError)
	n.request("other.example")
	r.until("the error is reported", func() bool {
		return strings.Contains(fmt.Sprint(r.noted("certificate.failed")), "acme.on_demand.ask: 127.0.0.1")
	})
	n.request("b.apps.example")
	r.until("the second domain gets a certificate", func() bool { return r.serves("b.apps.example") })
	n.request("c.apps.example")
	r.until("the third domain of the hour gets none", func() bool {
		return strings.Contains(fmt.Sprint(r.noted("certificate.failed")), "as many as acme.on_demand.per_hour permits")
	})
	if n := r.orders(); n != 3 {
		t.Errorf("%d orders, want 3", n)
	}
}

func TestADomainThatFailsWaitsForItsNextClient(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r, _ := newProvider(t, "")
	r.start("")
	r.until("the certificate is issued", r.serving)
	r.mu.Lock()
	r.answer = func(w http.ResponseWriter, _ *http.Request) bool { fmt.Fprint(w, "another server"); return true }
	r.mu.Unlock()
	r.nodes[0].request("gone.example")
	for i := range attemptsAtFirst {
		r.until("an order fails", func() bool { return len(r.noted("certificate.failed")) == i+1 })
		r.clock.advance(pause(i + 1))
	}
	if all := r.nodes[0].onDemand(); len(all) != 0 {
		t.Errorf("lbd still tries %v", all)
	}
}

func TestAnOverloadedServerRevokesNoPermission(t *testing.T) {
	for status, revokes := range map[int]bool{403: true, 404: true, 408: false, 429: false, 503: false} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }))
		err := permits(t.Context(), &config.ACMEOnDemand{Ask: server.URL}, "customer.example")
		server.Close()
		if err == nil || (err == errNotPermitted) != revokes {
			t.Errorf("the status %d gives %v", status, err)
		}
	}
}

func TestClientsTakeTurnsAtTheAdmission(t *testing.T) {
	var requests []stats.CertificateRequest
	for i := range maxAdmissions {
		requests = append(requests, stats.CertificateRequest{Domain: fmt.Sprint(i, ".example"), Network: netip.MustParseAddr("192.0.2.1")})
	}
	requests = append(requests, stats.CertificateRequest{Domain: "customer.example", Network: netip.MustParseAddr("192.0.2.2")})
	m := &Manager{opts: Options{Requests: func() []stats.CertificateRequest { return requests }}, asking: asksAtOnce}
	var c config.Config
	c.ACME.OnDemand = &config.ACMEOnDemand{}
	m.admitRequests(t.Context(), &c)
	m.requests.Pop(0)
	if second := m.requests.Pop(0).Value; second != "customer.example" {
		t.Errorf("the second admission is that of %s", second)
	}
}

func TestOneClientCannotUseUpTheCertificatesOfAnHour(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r, _ := newProvider(t, ", per_hour: 2")
	r.start("")
	r.until("the certificate is issued", r.serving)
	request := func(domain, network string) {
		n := r.nodes[0]
		n.mu.Lock()
		defer n.mu.Unlock()
		n.domains = append(n.domains, stats.CertificateRequest{Domain: domain, Network: netip.MustParseAddr(network)})
	}
	request("a.example", "192.0.2.1")
	r.until("the first domain gets a certificate", func() bool { return r.serves("a.example") })
	request("b.example", "192.0.2.1")
	r.until("the second domain of the client gets none", func() bool {
		return strings.Contains(fmt.Sprint(r.noted("certificate.failed")), "192.0.2.1 has used its share of acme.on_demand.per_hour")
	})
	request("customer.example", "192.0.2.2")
	r.until("another client gets a certificate", func() bool { return r.serves("customer.example") })
}

func TestOneClientGetsHalfOfAllCertificatesOnDemand(t *testing.T) {
	greedy, d := netip.MustParseAddr("192.0.2.1"), &config.ACMEOnDemand{PerHour: 50}
	const most = 1000
	var all []*order // orders placed in earlier hours
	for checkOnDemandLimits(all, most, d, greedy, time.Now()) == nil {
		all = append(all, &order{Requester: greedy})
	}
	if err := checkOnDemandLimits(all, most, d, greedy.Next(), time.Now()); len(all) != most/2 || err != nil {
		t.Errorf("one client gets %d certificates, and the next one: %v", len(all), err)
	}
}
