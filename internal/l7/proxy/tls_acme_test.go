package proxy

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509/pkix"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

// The route redirects everything to https, as most sites do.
const acmeDocument = `
listeners:
  web: { bind: "127.0.0.1:1" }
  tls: { bind: "127.0.0.1:2", protocol: https, tls: { certificates: [{ acme: [shop.example, www.shop.example] }] } }
routes:
  - redirect: { scheme: https }
`

func acmeFiles(a authority) map[string][]byte {
	cert, key := a.issue("shop", "shop.example", "www.shop.example")
	answers, _ := json.Marshal(config.ACMEAnswers{Thumbprint: "thumb"})
	name, _ := config.CertificateFiles{ACME: []string{"shop.example", "www.shop.example"}}.Files()
	return map[string][]byte{name: append(cert, key...), config.ACMEFile: answers}
}

func TestOnlyACAGetsTheCertificateOfAChallenge(t *testing.T) {
	t.Parallel()
	files := acmeFiles(newAuthority("ca"))
	files[config.ACMEFile], _ = json.Marshal(config.ACMEAnswers{TLS: map[string]string{"shop.example": "token.thumb"}})
	document := strings.NewReplacer("  web: { bind: \"127.0.0.1:1\" }\n", "", "  tls: { bind: \"127.0.0.1:2\"",
		"  web: { bind: \"127.0.0.1:1\"").Replace(acmeDocument)
	l := startLab(t, labOptions{files: files}, document)
	for _, c := range []struct {
		protocols []string
		challenge bool
	}{{[]string{"acme-tls/1"}, true}, {[]string{"acme-tls/1", "h2"}, false}, {nil, false}} {
		_, conn := l.dialTLS(&tls.Config{InsecureSkipVerify: true, ServerName: "Shop.example", NextProtos: c.protocols})
		leaf := conn.ConnectionState().PeerCertificates[0]
		digest := sha256.Sum256([]byte("token.thumb"))
		found := slices.ContainsFunc(leaf.Extensions, func(e pkix.Extension) bool {
			return e.Id.String() == "1.3.6.1.5.5.7.1.31" && e.Critical && string(e.Value) == "\x04\x20"+string(digest[:])
		})
		if found != c.challenge {
			t.Errorf("%q: got the certificate of the challenge: %v", c.protocols, found)
		}
	}
}

func TestChallengesAreAnsweredBeforeRoutes(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{files: acmeFiles(newAuthority("ca"))}, acmeDocument)
	const path = "/.well-known/acme-challenge/"
	for _, c := range []struct{ name, method, host, target, status, body string }{
		{"ours", "GET", "www.Shop.example:80", path + "aZ09-_", "200", "aZ09-_.thumb"},
		{"HEAD", "HEAD", "shop.example", path + "a", "200", ""},
		{"of a backend's client", "GET", "other.example", path + "a", "308", ""},
		{"without a token", "GET", "shop.example", path, "308", ""},
		{"with another alphabet", "GET", "shop.example", path + "a%20b", "308", ""},
		{"with a query", "GET", "shop.example", path + "a?b", "308", ""},
		{"that is too long", "GET", "shop.example", path + strings.Repeat("a", 257), "308", ""},
		{"POST", "POST", "shop.example", path + "a", "308", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := l.dial()
			p.send(c.method + " " + c.target + " HTTP/1.1\r\nHost: " + c.host + "\r\nConnection: close\r\n\r\n")
			all := string(p.readAll())
			head, body, _ := strings.Cut(all, "\r\n\r\n")
			if !strings.HasPrefix(head, "HTTP/1.1 "+c.status) || c.status == "200" && body != c.body {
				t.Errorf("got %s", shorten(all))
			}
			if c.status == "200" && !strings.Contains(strings.ToLower(head), "content-type: text/plain") {
				t.Errorf("got %s", head)
			}
		})
	}
}

func TestATemporaryCertificateServesOnlyNamesWithoutAnother(t *testing.T) {
	t.Parallel()
	a, files := newAuthority("ca"), map[string][]byte{}
	add := func(name, subject string, domains ...string) {
		cert, key := a.issue(subject, domains...)
		files[name] = append(cert, key...)
	}
	listed := func(subject string, domains ...string) {
		name, _ := config.CertificateFiles{ACME: domains}.Files()
		add(name, subject, domains...)
	}
	listed(config.NotIssued, "shop.example", "new.example", "file.example", "mail.example", "api.wild.example", "*.apps.example")
	listed("mail", "mail.example", "imap.example")
	add("file.pem", "file", "file.example", "*.wild.example")
	for _, domains := range [][]string{{"shop.example", "gone.example"}, {"one.apps.example"}} {
		add(config.FormerFile(domains), "former", domains...)
	}
	l := startLab(t, labOptions{files: files}, `
acme: { dns: { exec: hook } }
listeners:
  web:
    bind: "127.0.0.1:1"
    protocol: https
    tls: { certificates: [{ acme: [shop.example, new.example, file.example, mail.example, api.wild.example, "*.apps.example"] }, { cert: file.pem, key: file.pem }] }
  mail: { bind: "127.0.0.1:2", protocol: https, tls: { certificates: [{ acme: [mail.example, imap.example] }] } }
routes: [{ respond: { status: 200 } }]
`)
	for name, want := range map[string]string{
		"shop.example": "former", "one.apps.example": "former", "file.example": "file", "api.wild.example": "file", "mail.example": "mail",
		"new.example": config.NotIssued, "two.apps.example": config.NotIssued,
		"": "former", "imap.example": "former", // the default certificate
	} {
		_, conn := l.dialTLS(&tls.Config{InsecureSkipVerify: true, ServerName: name})
		if got := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; got != want {
			t.Errorf("%q gets the certificate %q, want %q", name, got, want)
		}
	}
}

func TestAClientWithoutAServerNameGetsTheCertificateOfTheAddress(t *testing.T) {
	t.Parallel()
	a, files := newAuthority("ca"), map[string][]byte{}
	for _, host := range []string{"shop.example", "192.0.2.1", "127.0.0.1"} {
		name, _ := config.CertificateFiles{ACME: []string{host}}.Files()
		cert, key := a.issue(host, host)
		files[name] = append(cert, key...)
	}
	for more, want := range map[string]string{", { acme: [127.0.0.1] }": "127.0.0.1", "": "192.0.2.1"} { // the second one is behind NAT
		l := startLab(t, labOptions{files: files}, `
listeners:
  web: { bind: "127.0.0.1:1", protocol: https, tls: { certificates: [{ acme: [shop.example] }, { acme: [192.0.2.1] }`+more+`] } }
routes: [{ respond: { status: 200 } }]
`)
		for name, want := range map[string]string{"127.0.0.1": want, "other.example": "shop.example"} { // Go sends no address as a name
			_, conn := l.dialTLS(&tls.Config{InsecureSkipVerify: true, ServerName: name})
			if got := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; got != want {
				t.Errorf("%s gets the certificate %q, want %q", name, got, want)
			}
		}
	}
}

func TestChallengesForAddressesAreAnswered(t *testing.T) {
	t.Parallel()
	files, addresses := map[string][]byte{}, []string{"192.0.2.1", "2001:db8::1"}
	name, _ := config.CertificateFiles{ACME: addresses}.Files()
	cert, key := newAuthority("ca").issue("shop", addresses...)
	files[name] = append(cert, key...)
	answers := config.ACMEAnswers{Thumbprint: "thumb", TLS: map[string]string{addresses[0]: "a", addresses[1]: "b"}}
	files[config.ACMEFile], _ = json.Marshal(answers)
	document := strings.Replace(acmeDocument, "shop.example, www.shop.example", `192.0.2.1, "2001:DB8:0::1"`, 1)
	p := startLab(t, labOptions{files: files}, document).dial()
	p.send("GET /.well-known/acme-challenge/a HTTP/1.1\r\nHost: [2001:db8::1]\r\nConnection: close\r\n\r\n")
	if all := string(p.readAll()); !strings.HasSuffix(all, "a.thumb") {
		t.Errorf("got %s", shorten(all))
	}
	secure := strings.NewReplacer("  web: { bind: \"127.0.0.1:1\" }\n", "", `tls: { bind: "127.0.0.1:2"`, `web: { bind: "127.0.0.1:1"`)
	l := startLab(t, labOptions{files: files}, secure.Replace(document))
	for i, reverse := range []string{"1.2.0.192.in-addr.arpa", "1." + strings.Repeat("0.", 23) + "8.b.d.0.1.0.0.2.ip6.arpa"} {
		_, conn := l.dialTLS(&tls.Config{InsecureSkipVerify: true, ServerName: reverse, NextProtos: []string{"acme-tls/1"}})
		if leaf := conn.ConnectionState().PeerCertificates[0]; len(leaf.IPAddresses) != 1 || leaf.IPAddresses[0].String() != addresses[i] {
			t.Errorf("%s gets a certificate for %v %v", reverse, leaf.DNSNames, leaf.IPAddresses)
		}
	}
}
