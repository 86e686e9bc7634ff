package node

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

func TestAnOldCertificateBesideItsSuccessorIsNoProblem(t *testing.T) {
	const day = 24 * time.Hour
	end := time.Now()
	old := api.Certificate{Listener: "tls", Names: []string{"a.example", "b.example"}, Issuer: "CN=CA", Key: "RSA 2048",
		NotBefore: end.Add(-90 * day), NotAfter: end}
	for name, c := range map[string]struct {
		change func(next *api.Certificate)
		want   int
	}{
		"a renewal":         {func(*api.Certificate) {}, 0},
		"a longer key":      {func(c *api.Certificate) { c.Key = "RSA 4096" }, 0},
		"another key type":  {func(c *api.Certificate) { c.Key = "ECDSA P-256" }, 1},
		"fewer names":       {func(c *api.Certificate) { c.Names = c.Names[:1] }, 1},
		"another listener":  {func(c *api.Certificate) { c.Listener = "other" }, 1},
		"a self-signed one": {func(c *api.Certificate) { c.Issuer = c.Subject }, 1},
		"a copy":            {func(c *api.Certificate) { *c = old }, 2},
		"one not yet valid": {func(c *api.Certificate) { c.NotBefore = end.Add(2 * day) }, 2},
	} {
		next := old
		next.NotBefore, next.NotAfter = end.Add(-30*day), end.Add(60*day)
		c.change(&next)
		for _, left := range []time.Duration{10 * day, time.Hour, -day} {
			problems, notes := expiryWarnings(running{certs: []api.Certificate{old, next}}, end.Add(-left))
			if len(problems)+len(notes) != c.want {
				t.Errorf("beside %s, with %s left: %v, %v", name, left, problems, notes)
			}
		}
	}
}
