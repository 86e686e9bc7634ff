package acme

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// renew requests a renewal, and returns the detail of the next failure.
func (r *rack) renew() string {
	r.t.Helper()
	before := len(r.noted("certificate.failed"))
	if found, err := r.nodes[0].Renew("a.example"); !found || err != nil {
		r.t.Fatal(found, err)
	}
	r.until("the order fails", func() bool { return len(r.noted("certificate.failed")) > before })
	return r.noted("certificate.failed")[before].Detail
}

// requests returns the number of requests to the CA.
func (n *testNode) requests() (total float64) {
	for _, s := range n.ca.samples() {
		total += s.Value
	}
	return total
}

func TestTheOldCertificateStaysWhileTheCAIsDown(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	r.start("")
	r.until("the certificate is issued", r.serving)
	n := r.nodes[0]
	before := n.requests()
	r.ca.Stop()
	if got := r.renew(); !strings.Contains(got, "reach https://127.0.0.1") {
		t.Errorf("got %q", got)
	}
	if sent := n.requests() - before; sent == 0 || sent > 20 {
		t.Errorf("%v requests to a CA that is down", sent)
	}
	if !r.serving() {
		t.Error("the certificate is gone")
	}
	r.ca.Restart() // it has lost the account and the order
	if got := r.renew(); !strings.Contains(got, "accountDoesNotExist") && !strings.Contains(got, "malformed") {
		t.Errorf("got %q", got)
	}
	if _, err := n.Renew("a.example"); err != nil {
		t.Fatal(err)
	}
	r.until("a new account gets a certificate", func() bool { return len(r.noted("certificate.issued")) == 2 })
}

func TestALimitOfTheCADelaysTheNextAttempt(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	var orders atomic.Int64
	r.intercept(func(w http.ResponseWriter, q *http.Request) bool {
		if q.URL.Path != "/order-plz" {
			return false
		}
		orders.Add(1)
		w.Header().Set("Content-Type", "application/problem+json")
		w.Header().Set("Retry-After", "7200")
		w.WriteHeader(http.StatusTooManyRequests)
		fmt.Fprint(w, `{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many certificates already issued"}`)
		return true
	})
	r.start("")
	r.until("the order is rejected", func() bool { return len(r.noted("certificate.postponed")) == 1 })
	if got := r.noted("certificate.postponed")[0].Detail; !strings.Contains(got, "next attempt in 2h0m0s") {
		t.Errorf("got %q", got)
	}
	time.Sleep(2 * tick)
	if n := orders.Load(); n != 1 {
		t.Errorf("%d orders", n)
	}
}

func TestAWrongClockOrdersNothingTwice(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := newRack(t, "a.example")
	r.clock.advance(20 * time.Hour) // the CA's own certificate is valid for a day
	r.start("")
	r.until("the certificate is issued", r.serving)
	n := r.nodes[0]
	if difference := time.Until(n.now()); difference.Abs() > time.Minute {
		t.Errorf("the node still uses its own clock, which is %s ahead", difference)
	}
	r.clock.advance(200 * 24 * time.Hour) // beyond the end of the certificate
	r.until("the order fails", func() bool { return len(r.noted("certificate.failed")) == 1 })
	if got := r.noted("certificate.failed")[0].Detail; !strings.Contains(got, "check the clock of node") {
		t.Errorf("got %q", got)
	}
	if n := r.orders(); n != 1 || !r.serving() {
		t.Errorf("%d orders", n)
	}
}

func TestAWrongClockAfterARestartIsCorrectedBeforeAnyOrder(t *testing.T) {
	t.Parallel()
	life := map[string]any{"description": "test", "validityPeriod": 10 * 3600}
	r := newRackWith(t, map[string]any{"profiles": map[string]any{"default": life}}, "a.example")
	r.start("")
	r.until("the certificate is issued", func() bool { return r.serving() && r.nodes[0].isIdle() })
	r.kill("")
	r.clock.advance(11 * time.Hour) // the CA's own certificate is valid for a day
	r.start("")
	n := r.nodes[0]
	r.until("the clock is reported", func() bool {
		return strings.Contains(fmt.Sprint(n.Problems()), "differs from that of the CA") && n.isIdle()
	})
	if got := r.orders(); got != 1 {
		t.Errorf("%d orders, want 1", got)
	}
}

func TestASlowClockDoesNotDelayTheRequestForARenewalTime(t *testing.T) {
	now := time.Now()
	c := certificate{Check: now.Add(checkMost), NotAfter: now.Add(90 * day)}
	if right, slow := c.needsCheck(now), c.needsCheck(now.Add(-40*24*time.Hour)); right || !slow {
		t.Errorf("a request is due with the right clock: %t, with a slow one: %t", right, slow)
	}
}

func TestTheErrorsOfAWrongClockEndWithIt(t *testing.T) {
	m, id, now := New(Options{Dir: t.TempDir()}), idOf("a"), time.Now()
	renew, wrong := now.Add(time.Hour).UTC(), now.Add(200*24*time.Hour)
	if err := errors.Join(m.storage.save(certificateKind+id, 0, wrong, certificate{Directory: "ca", Renew: renew}),
		m.storage.save(orderKind+id, 0, wrong, order{Directory: "ca", Failures: 6, Error: "expired", Next: wrong})); err != nil {
		t.Fatal(err)
	}
	if r := m.renewal(id, "ca"); r.Failures != 0 || !r.Next.Equal(renew) {
		t.Errorf("got %+v", r)
	}
}

func TestTheRenewalTimeOfAnExpiredCertificateIsNotRequested(t *testing.T) {
	now := time.Now()
	c := certificate{Check: now.Add(-time.Hour), NotAfter: now}
	if valid, expired := c.needsCheck(now.Add(-time.Second)), c.needsCheck(now); !valid || expired {
		t.Errorf("a request is due before the expiry: %t, after it: %t", valid, expired)
	}
}
