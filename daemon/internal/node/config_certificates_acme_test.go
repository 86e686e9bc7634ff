package node

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

func TestACertificateFromACAOutsideItsLifetimeOrNearItsEndIsAProblem(t *testing.T) {
	const day = 24 * time.Hour
	issued := time.Now()
	pairs := []api.Certificate{{Names: []string{"a.example"}, NotBefore: issued, NotAfter: issued.Add(6 * day), Renewal: &api.Renewal{}}}
	for after, want := range map[time.Duration]int{-day: 1, 0: 0, 5 * day: 0, 6*day - time.Hour: 1, 7 * day: 1} {
		if problems, notes := expiryWarnings(running{certs: pairs}, issued.Add(after)); len(problems) != want || notes != nil {
			t.Errorf("after %s: %v, %v", after, problems, notes)
		}
	}
}
