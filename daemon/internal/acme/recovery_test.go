package acme

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// intercept configures a proxy in front of the CA. It forwards the requests for which respond
// returns false.
func (r *rack) intercept(respond func(http.ResponseWriter, *http.Request) bool) {
	r.t.Helper()
	pair, err := tls.LoadX509KeyPair(r.ca.File, strings.TrimSuffix(r.ca.File, ".pem")+".key")
	if err != nil {
		r.t.Fatal(err)
	}
	to, _ := url.Parse(strings.TrimSuffix(r.ca.Directory, "/dir"))
	proxy := httputil.NewSingleHostReverseProxy(to)
	proxy.Transport = &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if !respond(w, q) {
			// Otherwise the response closes the request's body. The transport may still read that, and then cuts the response.
			_ = http.NewResponseController(w).EnableFullDuplex() // cannot fail with HTTP/1
			proxy.ServeHTTP(w, q)
		}
	}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	server.StartTLS()
	r.t.Cleanup(server.Close)
	r.configure(server.URL+"/dir", "a.example")
}

func (n *testNode) fillDisk() {
	n.storage.mu.Lock()
	defer n.storage.mu.Unlock()
	n.storage.dir = "/dev/null/full"
}

func TestANewCertificateIsNotRenewedAtOnce(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	r.intercept(func(w http.ResponseWriter, q *http.Request) bool {
		if !strings.Contains(q.URL.Path, "renewalInfo") {
			return false
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"suggestedWindow": {"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"}}`)
		return true
	})
	r.start("")
	r.until("the certificate is issued", r.serving)
	if got := r.nodes[0].Renewals()["acme: [a.example]"]; time.Until(got.Next).Round(time.Hour) != time.Hour {
		t.Errorf("got %+v, want a renewal in an hour", got)
	}
}

func TestAnOrderWithAnUnusableCertificateIsReplaced(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := newRack(t, "a.example")
	other, _ := os.ReadFile(r.ca.File)
	var first atomic.Value
	r.intercept(func(w http.ResponseWriter, q *http.Request) bool {
		if !strings.HasPrefix(q.URL.Path, "/certZ/") || !first.CompareAndSwap(nil, q.URL.Path) && first.Load() != q.URL.Path {
			return false
		}
		w.Header().Set("Content-Type", "application/pem-certificate-chain")
		w.Write(other)
		return true
	})
	r.start("")
	n := r.nodes[0]
	r.until("the certificate is rejected", func() bool { return strings.Contains(fmt.Sprint(n.Problems()), "unusable certificate") })
	if _, err := n.Renew("a.example"); err != nil {
		t.Fatal(err)
	}
	r.until("another order succeeds", r.serving)
}

func TestAnOrderThatTheCADoesNotCompleteIsReplaced(t *testing.T) {
	t.Parallel()
	for status, attempts := range map[int]int{http.StatusNotFound: 1, http.StatusOK: maxTries} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			t.Parallel()
			r := newRack(t, "a.example")
			var first atomic.Value // the ID of the first order
			r.intercept(func(w http.ResponseWriter, q *http.Request) bool {
				id := path.Base(q.URL.Path)
				if strings.HasPrefix(q.URL.Path, "/finalize-order/") {
					first.CompareAndSwap(nil, id)
				}
				if first.Load() == id {
					w.WriteHeader(status) // without a body
				}
				return first.Load() == id
			})
			r.start("")
			n := r.nodes[0]
			for i := range attempts {
				r.until("the attempt fails", func() bool { return len(r.noted("certificate.failed")) == i+1 && n.isIdle() })
				if _, err := n.Renew("a.example"); err != nil {
					t.Fatal(err)
				}
			}
			r.until("another order succeeds", r.serving)
			if got := r.orders(); got != 2 {
				t.Errorf("%d orders, want 2", got)
			}
		})
	}
}

// isIdle reports whether no order is in progress.
func (n *testNode) isIdle() bool {
	n.Manager.mu.Lock()
	defer n.Manager.mu.Unlock()
	return len(n.ordering) == 0
}

func TestACertificateThatClientsRejectIsUnusable(t *testing.T) {
	t.Parallel()
	names, m := []string{"a.example"}, New(Options{Dir: t.TempDir()})
	broken := "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
	for text, usable := range map[string]bool{
		string(selfSigned(names, time.Now())):                   true,
		string(selfSigned(names, time.Now().Add(24*time.Hour))): false,
		string(selfSigned(names, time.Now())) + broken:          false,
	} {
		_, key, _ := strings.Cut(text, "-----END CERTIFICATE-----\n")
		a := attempt{m: m, state: order{Names: names, Key: key}}
		if _, err := a.check([]byte(text)); (err == nil) != usable {
			t.Errorf("got %v, want usable: %t", err, usable)
		}
	}
}

func TestAnOrderWithoutListenersFails(t *testing.T) {
	a := attempt{config: &config.Config{}, a: &config.ACMESettings{}}
	if c, err := a.prepare(t.Context(), acme.Authorization{Challenges: []acme.Challenge{{Type: acme.ChallengeTypeHTTP01}}}); err == nil {
		t.Errorf("got the challenge %s", c.challenge.Type)
	}
}

func TestAFullDiskRepeatsNoRequestForARenewalTime(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	r.start("")
	r.until("the certificate is issued", r.serving)
	n := r.nodes[0]
	n.stop()
	w := n.wanted(r.config)[0]
	var issued certificate
	n.storage.read(certificateKind+w.id, &issued)
	issued.Check = time.Now()
	if err := n.storage.save(certificateKind+w.id, 0, issued.NotAfter, issued); err != nil {
		t.Fatal(err)
	}
	n.fillDisk()
	before := n.requests()
	for range 10 {
		n.consider(t.Context(), r.config, w)
		n.orders.Wait()
	}
	if sent := n.requests() - before; sent != 1 {
		t.Errorf("%v requests to the CA, want 1", sent)
	}
}

func TestAnotherNodeOrdersIfTheOwnerCannot(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := newRack(t, "a.example")
	r.start("a", "b")
	owner, other := r.nodes[0], r.nodes[1]
	id := owner.wanted(r.config)[0].id
	if ownerAmong([]string{"a", "b"}, certificateKind+id) == other.name {
		owner, other = other, owner
	}
	state := func() (o order) { other.storage.read(orderKind+id, &o); return o }
	r.until("the certificate is issued", func() bool { return r.serving() && !state().Busy })
	owner.fillDisk()
	if _, err := other.Renew("a.example"); err != nil {
		t.Fatal(err)
	}
	r.until("the other node begins", func() bool { r.clock.advance(5 * time.Second); return state().Node == other.name })
	r.until("it gets a certificate", func() bool { return len(r.noted("certificate.issued")) == 2 })
	if n := r.orders(); n != 2 {
		t.Errorf("%d orders, want 2", n)
	}
}

func TestAnotherNodeOrdersIfTheOwnerCannotReachTheCA(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := newRack(t, "a.example")
	owner := ownerAmong([]string{"a", "b"}, certificateKind+newWanted(r.config.ACMECertificates()[0]).id)
	r.without.Store(owner)
	r.start("a", "b")
	r.until("the owner fails", func() bool { return len(r.noted("certificate.failed")) > 0 })
	if got := r.noted("certificate.failed")[0].Detail; !strings.Contains(got, "correct the file on node "+owner) {
		t.Errorf("got %q", got)
	}
	r.until("the other node begins", func() bool { r.clock.advance(time.Second); return r.orders() > 0 })
	r.until("it gets the certificate", r.serving)
}

func TestANodeWithAFullDiskServesTheCertificatesOfItsPeers(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	r.start("a")
	r.until("the certificate is issued", r.serving)
	if err := os.WriteFile(r.records+"/b", nil, 0o600); err != nil { // in place of its directory
		t.Fatal(err)
	}
	r.start("b")
	r.until("both nodes serve it", r.serving)
	n := r.nodes[1]
	if got := fmt.Sprint(n.Problems()); !strings.Contains(got, "free disk space") {
		t.Errorf("the problems are %s", got)
	}
	os.Remove(r.records + "/b")
	r.until("the records are saved", func() bool {
		files, _ := os.ReadDir(r.records + "/b")
		return len(files) == 3 && len(n.Problems()) == 0
	})
}

// A node that wrote all records at its start would fail with a full disk, before it knows the members.
func TestAStartWritesOnlyRecordsWithAnotherKey(t *testing.T) {
	t.Parallel()
	dir, g := t.TempDir(), newGossip().of("a")
	open := func() *Manager {
		return New(Options{Node: "a", Dir: dir, Cluster: g, Log: slog.New(slog.DiscardHandler)})
	}
	if err := open().storage.save(orderKind+idOf("a"), 0, time.Now().Add(time.Hour), order{}); err != nil {
		t.Fatal(err)
	}
	for _, secrets := range [][]string{{"a"}, {"b", "a"}} {
		g.use(secrets...)
		m := open()
		(&testNode{Manager: m}).fillDisk()
		m.exchange(t.Context(), nil)
		if err := m.storage.unwritable(); (err != nil) != (len(secrets) > 1) || !m.owns("any") {
			t.Errorf("with the keys %v: %v", secrets, err)
		}
	}
}

func TestErrorsOfOneCADoNotDelayAnother(t *testing.T) {
	t.Parallel()
	m, id, now := New(Options{Dir: t.TempDir()}), idOf("a"), time.Now()
	if err := m.storage.save(orderKind+id, 0, now, order{Directory: "old", Failures: 6, Next: now.Add(pause(6))}); err != nil {
		t.Fatal(err)
	}
	if same, other := m.due(id, "old", now), m.due(id, "new", now); same || !other {
		t.Errorf("due at the same CA: %t, at another one: %t", same, other)
	}
}

func TestACorrectedClockIsUsedAtOnce(t *testing.T) {
	t.Parallel()
	const wrong = 40 * 24 * time.Hour
	c := &clock{offset: wrong}
	m := New(Options{Dir: t.TempDir(), Now: c.now})
	empty := new(config.Config)
	m.considerAll(t.Context(), empty)
	(&meter{ca: &m.ca}).readHeader(&http.Response{Header: http.Header{"Date": {time.Now().UTC().Format(http.TimeFormat)}}})
	c.advance(-wrong)
	if difference := time.Until(m.now()); difference.Abs() > time.Minute {
		t.Errorf("the time is wrong by %s", difference)
	}
	m.considerAll(t.Context(), empty)
	if time.Until(m.lookedAt) > considerAgain {
		t.Errorf("the last look at the certificates is in %s", time.Until(m.lookedAt))
	}
}

func TestARestoreEndsWhenAllNodesHaveTheRecords(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := newRack(t, "a.example")
	r.start("")
	old := r.nodes[0]
	r.until("the certificate is issued", func() bool { return r.serving() && old.isIdle() })
	backup := old.storage.List()
	if certificate, order := backup[1], backup[2]; order.Expires.Before(certificate.Expires.Add(-keepExpired)) {
		t.Errorf("the order is removed on %s, its certificate on %s", order.Expires, certificate.Expires)
	}
	r.kill("")
	r.config = &config.Config{}
	r.start("a", "b")
	r.until("the nodes are a cluster", func() bool { return r.nodes[0].replicas.all(func(s nodeState) bool { return s.Passive }) })
	if err := r.nodes[0].Restore(t.Context(), backup, false); err != nil {
		t.Fatal(err)
	}
	if got := r.nodes[1].storage.List(); len(got) != len(backup) {
		t.Errorf("the other node has %d of %d records", len(got), len(backup))
	}
}

// If the ACME server of Caddy 2.11.2 cannot connect, it leaves the authorization pending and puts the reason into the challenge.
func TestAFailedValidationThatStaysPendingIsReportedWithItsReason(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := newRack(t, "a.example")
	var tried atomic.Bool
	r.intercept(func(w http.ResponseWriter, q *http.Request) bool {
		if strings.HasPrefix(q.URL.Path, "/chalZ/") {
			tried.Store(true)
		}
		if !tried.Load() || !strings.HasPrefix(q.URL.Path, "/authZ/") {
			return false
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"status": "pending", "challenges": [{"type": "http-01", "status": "pending",
			"error": {"type": "urn:ietf:params:acme:error:connection", "detail": "could not connect to validation target"}}]}`)
		return true
	})
	r.start("")
	r.until("the attempt fails", func() bool { return len(r.noted("certificate.failed")) > 0 })
	if got := r.noted("certificate.failed")[0].Detail; !strings.Contains(got, "by http-01") || !strings.Contains(got, "could not connect") {
		t.Errorf("got %q, want the challenge and the reason", got)
	}
}
