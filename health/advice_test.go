package health

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// With its production settings, Django 5.2 responds with 400 to a host that ALLOWED_HOSTS lacks, and with 301 to plain HTTP.
func TestAFailedCheckShowsItsRequestAndSuggestsHostAndHeaders(t *testing.T) {
	for status, suggests := range map[int]bool{400: true, 301: true, 308: true, 404: false, 500: false} {
		run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
			target := testTarget("a:1")
			target.Check.HTTP, target.Check.Headers = "/healthz?token=secret", map[string]string{"authorization": "secret"}
			f.set("a:1", status)
			m.Update([]Target{target})
			after(10 * time.Second)
			r := m.Reports()[0]
			if want := fmt.Sprintf("status %d, expected 200-299 (sent GET /healthz with Host a:1, authorization)",
				status); r.Detail() != want {
				t.Errorf("got %q, want %q", r.Detail(), want)
			}
			if got := strings.Contains(r.Fix(), "`host:") && strings.Contains(r.Fix(), "`headers:"); got != suggests {
				t.Errorf("status %d has the advice %q", status, r.Fix())
			}
		})
	}
}
