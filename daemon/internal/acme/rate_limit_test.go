package acme

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// limitOrders makes the CA reject new orders with the text that the result points to, until that is nil.
func (r *rack) limitOrders(retryAfter string) *atomic.Pointer[string] {
	var detail atomic.Pointer[string]
	r.intercept(func(w http.ResponseWriter, q *http.Request) bool {
		text := detail.Load()
		if q.URL.Path != "/order-plz" || text == nil {
			return false
		}
		w.Header().Set("Content-Type", "application/problem+json")
		w.Header().Set("Retry-After", retryAfter)
		w.WriteHeader(http.StatusTooManyRequests)
		fmt.Fprintf(w, `{"type": "urn:ietf:params:acme:error:rateLimited", "detail": %q}`, *text)
		return true
	})
	return &detail
}

func TestARateLimitIsNoFailureAndPausesOnlyWhatItLimits(t *testing.T) {
	t.Parallel()
	for detail, holdsOthers := range map[string]bool{
		"too many new orders (300) from this account in the last 3h0m0s": true,
		`too many certificates (50) already issued for "a.example"`:      false,
	} {
		t.Run(detail[:16], func(t *testing.T) {
			t.Parallel()
			r := newRack(t, "a.example")
			limit := r.limitOrders("36")
			limit.Store(&detail)
			r.start("")
			n, directory := r.nodes[0], r.config.ACME.URL()
			r.until("the order is rejected", func() bool { return len(r.noted("certificate.postponed")) == 1 })
			if got := r.noted("certificate.postponed")[0].Detail; !strings.HasSuffix(got, "next attempt in 36s") {
				t.Errorf("got %q", got)
			}
			if failed := r.noted("certificate.failed"); len(failed) > 0 {
				t.Errorf("got the events %v", failed)
			}
			status := n.Renewals()["acme: [a.example]"]
			if status.Failures != 0 || !strings.Contains(status.Error, detail) || len(n.Problems()) != 1 {
				t.Errorf("the status is %+v with the problems %v", status, n.Problems())
			}

			now, first, renewal := n.now(), idOf("first"), idOf("renewal")
			old := certificate{Directory: directory, Renew: now.Add(-time.Hour), NotAfter: now.Add(day)}
			if err := n.storage.save(certificateKind+renewal, 0, old.NotAfter, old); err != nil {
				t.Fatal(err)
			}
			r.kill("")
			restarted := New(n.opts)
			for _, m := range []*Manager{n.Manager, restarted} {
				if m.due(first, directory, now) == holdsOthers {
					t.Errorf("another first certificate must wait: %t", holdsOthers)
				}
				if !m.due(renewal, directory, now) || !m.due(first, "another CA", now) || !m.due(first, directory, now.Add(time.Minute)) {
					t.Error("the limit holds back a renewal, an order at another CA, or one after the pause")
				}
			}
		})
	}
}
