package certs

import (
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/internal/testing/certtest"
)

func TestListenerAdmitsOnlyClientsThatItWouldAcceptNow(t *testing.T) {
	ca, removed := certtest.New("ca"), certtest.New("removed")
	revoked := ca.Issue(time.Hour, "revoked")
	client := func(by *certtest.Authority, p certtest.Pair) *tlsconn.Security {
		return &tlsconn.Security{Version: tls.VersionTLS12, Peer: &tlsconn.Peer{
			Sent: []*x509.Certificate{p.TLS().Leaf}, Chains: [][]*x509.Certificate{{p.TLS().Leaf, by.Certificate}},
		}}
	}
	listener := func(auth string) *Server {
		s := &Server{config: &tls.Config{}}
		files := new(State).NewFiles(map[string][]byte{"ca": ca.PEM(), "crl": ca.Revoke(revoked)})
		c := &config.ServerTLS{ClientCA: "ca", ClientCRL: "crl"}
		if auth == "optional" {
			c.ClientAuth = "optional"
		}
		if err := s.verifyClients(c.OwnVerification(), files); err != nil {
			t.Fatal(err)
		}
		return s
	}
	required, optional, open := listener("required"), listener("optional"), Fixed(&tls.Config{})
	valid, anonymous := client(ca, ca.Issue(time.Hour, "alice")), &tlsconn.Security{Version: tls.VersionTLS12}
	for name, c := range map[string]struct {
		listener *Server
		client   *tlsconn.Security
		admitted bool
	}{
		"a valid certificate":          {required, valid, true},
		"no certificate":               {required, anonymous, false},
		"no certificate, if optional":  {optional, anonymous, true},
		"a removed CA":                 {optional, client(removed, removed.Issue(time.Hour, "bob")), false},
		"an expired certificate":       {required, client(ca, ca.Issue(-time.Hour, "bob")), false},
		"a revoked certificate":        {required, client(ca, revoked), false},
		"a certificate without any CA": {open, valid, false},
		"no certificate and no CA":     {open, anonymous, true},
		"an old version":               {Fixed(&tls.Config{MinVersion: tls.VersionTLS13}), anonymous, false},
	} {
		if err := c.listener.Admits(c.client); (err == nil) != c.admitted {
			t.Errorf("%s: got %v, want admitted: %v", name, err, c.admitted)
		}
	}
}
