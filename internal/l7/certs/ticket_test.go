package certs

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
)

func TestATicketWithoutChainsEndsWithAnyCertificateOfItsChain(t *testing.T) {
	for name, validity := range map[string]time.Duration{"client": time.Hour, "issuer": 48 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			root := certtest.New("root")
			issuer := root.Intermediate("issuer") // valid for a day
			s := &Server{config: &tls.Config{ClientCAs: root.Pool()}, ticketConfig: new(tls.Config)}
			head := slices.Concat([]byte{3, 4, 1, 0x13, 1}, make([]byte, 8), []byte{1, 42}, make([]byte, 3+2)) // a TLS 1.3 server session
			session, err := sessionParts{head: head}.join([]*x509.Certificate{issuer.Issue(validity, "me").TLS().Leaf,
				issuer.Certificate}, nil)
			if err != nil {
				t.Fatal(err)
			}
			ticket, _ := s.ticketConfig.EncryptTicket(tls.ConnectionState{}, session)
			for _, resumes := range []bool{true, false} {
				if got, err := s.unwrapSession(ticket, tls.ConnectionState{}); (got != nil) != resumes || err != nil {
					t.Errorf("%s: resumes %t, want %t; %v", name, got != nil, resumes, err)
				}
				time.Sleep(min(validity, 24*time.Hour) + time.Minute)
			}
		})
	}
}
