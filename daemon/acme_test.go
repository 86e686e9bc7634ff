package daemon

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/acme/acmetest"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// obtain configures a site whose certificate comes from a CA. Its routes redirect all plain
// requests to HTTPS.
func (s *site) obtain(ca *acmetest.CA, plain int, more string) {
	s.t.Helper()
	text := fmt.Sprintf(`
node: { name: test, address: 127.0.0.1, run_dir: %[1]s/run, data_dir: %[1]s/data }
workers: { processes: 2, threads: 1 }
fastpath: { mode: "off" }
log: { access: "off" }
acme: { email: ops@shop.example, directory: %[2]q, ca: %[3]q }
listeners:
  web: { bind: "127.0.0.1:%[4]d" }
  tls: { bind: "127.0.0.1:%[5]d", protocol: https, tls: { certificates: [{ acme: [a.example, www.a.example] }] } }
routes:
  - { match: { listener: [web] }, redirect: { scheme: https } }
  - pool: app
pools: { app: { backends: [%[6]q] } }
%[7]s`, s.dir, ca.Directory, ca.File, plain, s.port, s.pool[0], more)
	if err := os.WriteFile(s.file(), []byte(text), 0o644); err != nil {
		s.t.Fatal(err)
	}
}

// newACMESite returns a site that obtains its certificate from a CA of its own.
func newACMESite(t *testing.T) (*site, *acmetest.CA) {
	t.Helper()
	s, plain := newSite(t), porttest.Free(t)
	ca := acmetest.Start(t, acmetest.Ports{HTTP: plain})
	s.obtain(ca, plain, "")
	return s, ca
}

func TestACertificateIsObtainedBehindARedirect(t *testing.T) {
	t.Parallel()
	s, ca := newACMESite(t)
	s.start()
	first := s.serial() // the listener serves before the CA has answered
	generation := s.generation()
	s.until("the certificate is issued", func() bool { return strings.Contains(s.out.String(), "certificate.issued") })
	s.until("clients get it", func() bool { return s.serial() != first })
	for _, name := range []string{"a.example", "www.a.example"} {
		if s.handshake(&tls.Config{RootCAs: ca.Roots(), ServerName: name}).PeerCertificates == nil {
			t.Errorf("%s has no certificate", name)
		}
	}
	if now := s.generation(); now != generation {
		t.Errorf("generation %s, was %s", now, generation)
	}
	issued := s.serial()
	s.killSupervisors()
	s.start()
	if now := s.serial(); now != issued {
		t.Errorf("certificate %s after a restart, was %s", now, issued)
	}
	if n := ca.Log.Count("/order-plz"); n != 1 {
		t.Errorf("%d orders, want 1", n)
	}
}

func (s *site) generation() string {
	s.t.Helper()
	status, err := admin.Dial(s.socket()).Status(s.t.Context())
	if err != nil {
		s.t.Fatal(err)
	}
	return status.Generation
}

// A rebuilt node has the certificate of the backup, so it needs no new one from the CA.
func TestARestoredNodeServesTheSameCertificate(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s, ca := newACMESite(t)
	daemon := s.start()
	first := s.serial()
	s.until("the certificate is issued", func() bool { return s.serial() != first })
	issued := s.serial()
	backup, err := admin.Dial(s.socket()).Backup(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	daemon.Process.Signal(syscall.SIGTERM)
	s.until("lbd has ended", func() bool { return len(s.supervisors()) == 0 })
	ca.Stop()
	if err := os.RemoveAll(filepath.Join(s.dir, "data")); err != nil {
		t.Fatal(err)
	}
	s.start()
	if s.serial() == issued {
		t.Fatal("the empty node has the certificate before the restore")
	}
	if _, err := admin.Dial(s.socket()).Restore(t.Context(), backup, api.ChangeOptions{}); err != nil {
		t.Fatal(err)
	}
	s.until("clients get the same certificate", func() bool { return s.serial() == issued })
}

func TestASiteWithoutPort80GetsACertificate(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	ca := acmetest.Start(t, acmetest.Ports{TLS: s.port})
	s.obtain(ca, 1, "")
	text, _ := os.ReadFile(s.file())
	text = bytes.Replace(text, []byte("  web: { bind: \"127.0.0.1:1\" }\n"), nil, 1)
	text = bytes.Replace(text, []byte("  - { match: { listener: [web] }, redirect: { scheme: https } }\n"), nil, 1)
	if err := os.WriteFile(s.file(), text, 0o644); err != nil {
		t.Fatal(err)
	}
	s.start()
	s.until("the certificate is issued", func() bool { return strings.Contains(s.out.String(), "certificate.issued") })
	s.until("clients get it", func() bool { return strings.Contains(s.issuer(), "Pebble") })
}

func TestACertificateIsRenewedRightAfterAnUpgrade(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s, _ := newACMESite(t)
	s.start()
	s.until("the certificate is issued", func() bool { return strings.Contains(s.issuer(), "Pebble") })
	issued := s.serial()
	if status, text := s.upgradeTo(lbdPath); status != http.StatusOK {
		t.Fatal(status, text)
	}
	if err := admin.Dial(s.socket()).RenewCertificate(t.Context(), admin.CertificateRequest{Name: "a.example"},
		api.ChangeOptions{}); err != nil {
		t.Fatal(err)
	}
	s.until("clients get a new certificate", func() bool { return s.serial() != issued })
}

func TestACustomersDomainGetsACertificateOnDemand(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s, _ := newACMESite(t)
	s.replaceInFile("acme: { ", "acme: { on_demand: { domains: [customer.example] }, ")
	s.start()
	s.until("clients get the certificate", func() bool {
		found := s.handshake(&tls.Config{InsecureSkipVerify: true, ServerName: "customer.example"}).PeerCertificates[0]
		return found.VerifyHostname("customer.example") == nil
	})
	s.until("it is listed", func() bool {
		all, err := admin.Dial(s.socket()).Certificates(t.Context())
		return err == nil && len(all) == 2 && all[1].File == "acme: [customer.example]" && all[1].Renewal != nil && all[1].Renewal.Issued
	})
}

func TestADomainKeepsItsCertificateWhileOneWithMoreNamesFails(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s, ca := newACMESite(t)
	daemon := s.start()
	s.until("the certificate is issued", func() bool { return strings.Contains(s.issuer(), "Pebble") })
	ca.Stop()
	s.replaceInFile("www.a.example]", "www.a.example, new.example]")
	daemon.Process.Signal(syscall.SIGHUP)
	s.until("the order fails", func() bool { return strings.Contains(s.out.String(), "certificate.failed") })
	if got := s.issuer(); !strings.Contains(got, "Pebble") {
		t.Errorf("clients of a.example get a certificate of %q", got)
	}
}

func (s *site) issuer() string {
	return s.handshake(&tls.Config{InsecureSkipVerify: true, ServerName: "a.example"}).PeerCertificates[0].Issuer.CommonName
}
