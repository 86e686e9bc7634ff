package certs

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
)

// shake connects a client to a server, and reports whether the session was resumed.
func shake(t *testing.T, client, server *tls.Config) (resumed bool, err error) {
	ln, err := tls.Listen("tcp", "127.0.0.1:0", server)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		if c, err := ln.Accept(); err == nil {
			io.WriteString(c, "hello")
			c.Close()
		}
	}()
	c, err := tls.DialWithDialer(&net.Dialer{Timeout: time.Minute}, "tcp", ln.Addr().String(), client)
	if err != nil {
		return false, err
	}
	defer c.Close()
	_, err = io.ReadAll(c) // also reads the session ticket
	return c.ConnectionState().DidResume, err
}

func TestAcceptAnyNameVerifiesAllButTheName(t *testing.T) {
	ca := certtest.New("ca")
	below := ca.Intermediate("below")
	chained := below.Issue(time.Hour, "n", "n.example").TLS()
	chained.Certificate = append(chained.Certificate, below.Certificate.Raw)
	forClients := ca.Issue(time.Hour, "n").TLS()
	forClients.Leaf.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	der, err := x509.CreateCertificate(rand.Reader, forClients.Leaf, ca.Certificate, forClients.Leaf.PublicKey, ca.Key)
	if err != nil {
		t.Fatal(err)
	}
	forClients.Certificate, forClients.Leaf = [][]byte{der}, nil
	for name, c := range map[string]struct {
		certificate tls.Certificate
		accepted    bool
	}{
		"another name":            {ca.Issue(time.Hour, "n", "n.example").TLS(), true},
		"only a common name":      {ca.Issue(time.Hour, "n").TLS(), true},
		"with its intermediate":   {chained, true},
		"without an intermediate": {below.Issue(time.Hour, "n").TLS(), false},
		"another CA":              {certtest.New("ca").Issue(time.Hour, "n", "127.0.0.1").TLS(), false},
		"expired":                 {ca.Issue(-time.Minute, "n").TLS(), false},
		"only for clients":        {forClients, false},
	} {
		client := &tls.Config{RootCAs: ca.Pool()}
		AcceptAnyName(client)
		_, err := shake(t, client, &tls.Config{Certificates: []tls.Certificate{c.certificate}})
		if _, unverified := errors.AsType[*tls.CertificateVerificationError](err); c.accepted && err != nil || !c.accepted && !unverified {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// crypto/tls itself checks only the date of the backend's own certificate before it resumes such a session.
func TestAcceptAnyNameVerifiesResumedSessions(t *testing.T) {
	ca := certtest.New("ca")
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		server := &tls.Config{Certificates: []tls.Certificate{ca.Issue(72*time.Hour, "n").TLS()}, MaxVersion: version}
		now := time.Now()
		client := &tls.Config{RootCAs: ca.Pool(), ClientSessionCache: tls.NewLRUClientSessionCache(1), Time: func() time.Time { return now }}
		AcceptAnyName(client)
		for _, want := range []bool{false, true} {
			if resumed, err := shake(t, client, server); err != nil || resumed != want {
				t.Fatalf("%s: resumed %v, want %v: %v", tls.VersionName(version), resumed, want, err)
			}
		}
		now = ca.Certificate.NotAfter.Add(time.Hour)
		if _, err := shake(t, client, server); err == nil {
			t.Errorf("%s: a session outlives its CA", tls.VersionName(version))
		}
	}
}
