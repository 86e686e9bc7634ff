package node

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/mldsa"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/textfile"
)

// certificateUser returns the listener or pool that uses the certificate.
func certificateUser(c api.Certificate) string {
	if c.Listener != "" {
		return "listener " + c.Listener
	}
	return "pool " + c.Pool
}

// certificateName returns the first name that the certificate is valid for, or its subject.
func certificateName(c api.Certificate) string {
	if len(c.Names) > 0 {
		return c.Names[0]
	}
	return c.Subject
}

// certificates returns the certificates of r in configuration order. room is the expected count, used to size the
// result.
func (r running) certificates(room int) []api.Certificate {
	c, contents := r.listed, r.contents
	all := slices.Grow([]api.Certificate(nil), room)
	add := func(file string, as api.Certificate) {
		if f := r.known[file]; f != nil && f.leaf != nil {
			one := *f.leaf
			one.Listener, one.Pool, one.Default, one.Renewal = as.Listener, as.Pool, as.Default, as.Renewal
			_, one.Shared = r.sharedFile(file)
			all = append(all, one)
		}
	}
	onDemand := c.OnDemandCertificates(contents)
	for _, l := range c.Listeners {
		if l.TLS == nil {
			continue
		}
		files := l.TLS.Expanded(contents)
		if l.Protocol == config.ListenHTTPS {
			files = slices.Concat(files, onDemand)
		}
		for i, f := range files {
			cert, _ := f.Files()
			as := api.Certificate{Listener: l.Name, Default: i == 0}
			if len(f.ACME) > 0 {
				as.Renewal = &api.Renewal{CA: c.ACME.URL()}
			}
			add(cert, as)
		}
	}
	for _, p := range c.Pools {
		if p.TLS != nil && p.TLS.Cert != "" {
			add(p.TLS.Cert, api.Certificate{Pool: p.Name})
		}
	}
	return all
}

// leafOf returns the first certificate of a PEM text, or nil.
func leafOf(file []byte) *x509.Certificate {
	text := textfile.Decode(file)
	for {
		var block *pem.Block
		block, text = pem.Decode(text)
		if block == nil {
			return nil
		}
		if block.Type == "CERTIFICATE" {
			leaf, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil // ReadFiles reports the error
			}
			return leaf
		}
	}
}

func described(leaf *x509.Certificate, file string) *api.Certificate {
	c := new(api.Certificate)
	c.Subject, c.Issuer = leaf.Subject.String(), leaf.Issuer.String()
	c.Names = append([]string{}, leaf.DNSNames...)
	for _, ip := range leaf.IPAddresses {
		c.Names = append(c.Names, ip.String())
	}
	c.Serial, c.Key, c.File = leaf.SerialNumber.Text(16), keyText(leaf.PublicKey), config.FileTitle(file)
	c.NotBefore, c.NotAfter = leaf.NotBefore, leaf.NotAfter
	return c
}

func keyText(key any) string {
	switch key := key.(type) {
	case *ecdsa.PublicKey:
		return "ECDSA " + key.Curve.Params().Name
	case *rsa.PublicKey:
		return fmt.Sprintf("RSA %d", key.N.BitLen())
	case ed25519.PublicKey:
		return "Ed25519"
	case *mldsa.PublicKey:
		return key.Parameters().String()
	}
	return fmt.Sprintf("%T", key)
}

// Certificates returns this node's certificates in configuration order. Do not modify them.
func (s *Snapshot) Certificates() []api.Certificate { return s.running.certs }

// checkCertificatesEvery is the interval between checks of expiry dates.
const checkCertificatesEvery = 10 * time.Minute

// tickCertificates reports whether the next check of expiry dates is due, or a certificate has become critical or
// expired since the last check.
func (lc *Lifecycle) tickCertificates() bool {
	now := lc.now()
	hasPassed := func(t time.Time) bool { return now.After(t) && !lc.certificatesCheckedAt.After(t) }
	hasChanged := func(c api.Certificate) bool { return hasPassed(c.CriticalAt()) || hasPassed(c.NotAfter) }
	if len(lc.current().certs) == 0 ||
		now.Sub(lc.certificatesCheckedAt) < checkCertificatesEvery && !slices.ContainsFunc(lc.current().certs, hasChanged) {
		return false
	}
	lc.certificatesCheckedAt = now
	return true
}

// expiryWarnings returns problems for certificates that are invalid or about to expire, and notes for those whose
// renewal is overdue. It leaves out those that have been replaced.
func expiryWarnings(r running, now time.Time) (problems []api.Problem, notes []string) {
	const most = 5
	line := func(c api.Certificate, how string) string {
		return fmt.Sprintf("%s of %s (%s) %s on %s",
			certificateName(c), certificateUser(c), c.File, how, c.NotAfter.UTC().Format(time.DateOnly))
	}
	isReplaced := api.Replaced(r.certs, now)
	for i, c := range r.certs {
		switch left := c.NotAfter.Sub(now); {
		case now.After(c.OverdueAt()) && isReplaced(&r.certs[i]):
		case left >= 0 && now.After(c.CriticalAt()) && len(problems) < most:
			do := r.howToReplace(c.File)
			if c.Renewal != nil {
				do = "lbctl cert explain " + certificateName(c)
			}
			problems = append(problems, api.Problem{Subject: "certificate", Do: do,
				Text: line(c, "expires") + " at " + c.NotAfter.UTC().Format(time.TimeOnly) + " UTC"})
		case c.Renewal != nil:
			// An ACME certificate gets no note, because its failed renewals are reported.
			if (left < 0 || c.NotBefore.Sub(now) > clockSkew) && len(problems) < most {
				problems = append(problems,
					api.Problem{Subject: "certificate", Do: "check the clock of this node, then run: lbctl cert explain " +
						certificateName(c),
						Text: line(c, "is not valid now: it begins on "+c.NotBefore.UTC().Format(time.DateOnly)+" and ends")})
			}
		case left < 0 && len(problems) < most:
			problems = append(problems, api.Problem{Subject: "certificate", Text: line(c, "expired"), Do: r.howToReplace(c.File)})
		case c.NotBefore.Sub(now) > clockSkew && len(problems) < most:
			problems = append(problems,
				api.Problem{Subject: "certificate", Do: "check the clock of this node, or " + r.howToReplace(c.File),
					Text: line(c, "is not valid yet: it begins on "+c.NotBefore.UTC().Format(time.DateOnly)+" and ends")})
		case left >= 0 && now.After(c.OverdueAt()) && len(notes) < most:
			notes = append(notes, "certificate "+line(c, "expires"))
		}
	}
	return problems, notes
}

func (r running) howToReplace(cert string) string {
	if _, shared := r.sharedFile(cert); !shared {
		return "replace the file; lbd reads it within seconds"
	}
	files := cert + "=NEW"
	for _, pair := range r.keyPairs() {
		if pair.Cert == cert && pair.Key != cert {
			files = cert + "=NEW " + pair.Key + "=NEW_KEY"
		}
	}
	return "run `lbctl config put " + files + "`"
}

// fileSamples returns metrics for the number of file reloads and for each listener's earliest certificate expiry and
// overdue renewal. These two leave out ACME certificates, which have their own metrics, and replaced ones.
func (lc *Lifecycle) fileSamples(s *Snapshot) []stats.Sample {
	all := []stats.Sample{
		{Name: "lbd_file_renewals_total", Labels: []string{"result", "applied"}, Value: float64(lc.fileReloads.applied.Load())},
		{Name: "lbd_file_renewals_total", Labels: []string{"result", "rejected"}, Value: float64(lc.fileReloads.rejected.Load())},
	}
	first, overdue := map[string]time.Time{}, map[string]time.Time{}
	counts, isReplaced := map[string]int{}, api.Replaced(s.Certificates(), lc.now())
	for i, c := range s.Certificates() {
		if c.Listener == "" {
			continue
		}
		counts[c.Listener]++
		if isReplaced(&s.Certificates()[i]) {
			continue
		}
		if end, ok := first[c.Listener]; c.Renewal == nil && (!ok || c.NotAfter.Before(end)) {
			first[c.Listener] = c.NotAfter
		}
		if at, ok := overdue[c.Listener]; c.Renewal == nil && (!ok || c.OverdueAt().Before(at)) {
			overdue[c.Listener] = c.OverdueAt()
		}
	}
	for _, l := range s.Config.Listeners {
		if counts[l.Name] > 0 {
			all = append(all, gauge("lbd_certificates", float64(counts[l.Name]), "listener", l.Name))
		}
		if end, ok := first[l.Name]; ok {
			all = append(all, gauge("lbd_certificate_first_expiry_timestamp_seconds", float64(end.Unix()), "listener", l.Name),
				gauge("lbd_certificate_first_overdue_timestamp_seconds", float64(overdue[l.Name].Unix()), "listener", l.Name))
		}
	}
	return all
}
