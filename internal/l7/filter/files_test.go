package filter

import (
	"bytes"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

// readFiles returns what the workers get if the files of a configuration change from known to now.
func readFiles(t *testing.T, document string, known, now map[string][]byte) (map[string][]byte, error) {
	t.Helper()
	c, err := proxytest.Parse(All, document)
	if err != nil {
		t.Fatal(err)
	}
	return c.ReadFiles(config.FileOptions{Known: known, Filters: Check(), Read: func(name string) ([]byte, error) {
		if now[name] == nil {
			return nil, fs.ErrNotExist
		}
		return now[name], nil
	}})
}

// fileError returns what lbd reports about the content of a filter's file.
func fileError(t *testing.T, filter, content string) error {
	t.Helper()
	files := map[string][]byte{"users": []byte(content), "keys.json": []byte(content)}
	_, err := readFiles(t, "routes: [{ filters: [{ "+filter+" }], respond: {} }]", nil, files)
	return err
}

func TestEveryKeyThatNamesAFileEitherFallsBackOrGrantsAccess(t *testing.T) {
	const document = `
trusted: [{ file: trusted }]
protect: { block: [{ file: blocked }] }
acme: { ca: acme-ca }
trace: { to: "https://127.0.0.1:4318", ca: trace-ca }
listeners:
  web:
    bind: "127.0.0.1:1"
    protocol: https
    tls: { certificates: [{ cert: cert, key: key }, { directory: certs }], client_ca: client-ca, client_crl: crl,
      names: { a.example: { client_ca: name-ca, client_crl: name-crl } } }
routes:
  - { match: { client: { file: guests } }, respond: { file: page.txt } }
  - filters: [error_page: { file: sorry.txt }, basic_auth: { file: users }]
    match: { path: /a }
    pool: app
  - { filters: [jwt: { issuer: a, audience: b, keys: jwks }], pool: app }
pools: { app: { tls: { ca: pool-ca, cert: pool-cert, key: pool-key }, backends: ["127.0.0.1:2"] } }
`
	grants := map[string]string{
		"ServerTLS.ClientCA": "client-ca", "Network.File": "guests", "basicAuthSettings.File": "users", "jwtSettings.Keys": "jwks",
		"ClientVerification.ClientCA": "name-ca",
	}
	fallsBack := map[string]string{
		"TrustedProxies.From": "trusted", "ProtectSettings.Block": "blocked", "ACMESettings.CA": "acme-ca", "TraceSettings.CA": "trace-ca",
		"CertificateFiles.Cert": "cert", "CertificateFiles.Key": "key", "CertificateFiles.Directory": "certs/", "ServerTLS.ClientCRL": "crl",
		"Respond.File": "page.txt", "errorPageSettings.File": "sorry.txt", "ClientVerification.ClientCRL": "name-crl",
		"ClientTLS.CA": "pool-ca", "ClientTLS.Cert": "pool-cert", "ClientTLS.Key": "pool-key",
	}
	// The parts that use these files read them by themselves, and lbd saves no copy. Of these, only the variables can admit
	// clients. They count as a part of the text, so they change with a reload.
	unsaved := regexp.MustCompile(`^(ACMEBinding|BGPPeer|CacheDisk|ClusterSettings|DNSUpdate|Discovery|StoreSettings)\.|` +
		`^NodeSettings\.VariablesFile$`)
	descriptions, _ := os.ReadFile("../../config/descriptions.json")
	keys := regexp.MustCompile(`"\w+\.(\w+\.\w*File": "[A-Z]|\w+\.\w+": "(?:PEM f|F)ile with)`).FindAllStringSubmatch(string(descriptions), -1)
	for _, found := range keys {
		if key, _, _ := strings.Cut(found[1], `"`); grants[key]+fallsBack[key] == "" && !unsaved.MatchString(key) {
			t.Errorf("%s names a file: decide whether that grants access, and add it to this test", key)
		}
	}
	known := map[string][]byte{}
	for _, name := range slices.AppendSeq(slices.Collect(maps.Values(grants)), maps.Values(fallsBack)) {
		known[name] = []byte("old")
	}
	got, err := readFiles(t, document, known, nil)
	if err == nil || len(keys) == 0 {
		t.Errorf("%d keys were found, and the missing files give the error %v", len(keys), err)
	}
	for key, name := range grants {
		if got[name] == nil || len(got[name]) > 0 {
			t.Errorf("%s: a missing file has the content %q, want it empty", key, got[name])
		}
	}
	for key, name := range fallsBack {
		if string(got[name]) != "old" {
			t.Errorf("%s: a missing file has the content %q, want the last good one", key, got[name])
		}
	}
}

// statusOf returns the status that bob gets from a proxy with these files.
func statusOf(t *testing.T, document string, files map[string][]byte) int {
	t.Helper()
	r, _ := http.NewRequest("GET", proxytest.StartWithFiles(t, All, files, document).URL, nil)
	r.SetBasicAuth("bob", "secret")
	r.Close = true
	res, err := http.DefaultTransport.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	return res.StatusCode
}

func TestABadListNeitherAdmitsNorUnblocksTheClientsThatItHasLost(t *testing.T) {
	short := strings.NewReplacer("LISTED", "{ client: { file: list } }", "GUARD", "access: { deny: 0.0.0.0/0 }",
		"OPEN", "respond: {}", "CLOSED", "respond: { status: 403 }")
	for _, c := range []struct {
		routes       string
		lost, listed int // the statuses if the bad list lacks the client, and if it has the client
	}{
		{"{ match: LISTED, OPEN }, { CLOSED }", 403, 200},
		{"{ match: LISTED, CLOSED }, { OPEN }", 403, 403},
		{"{ match: { not: LISTED }, CLOSED }, { OPEN }", 403, 200},
		{"{ match: { not: LISTED }, OPEN }", 404, 404},
		{"{ match: LISTED, redirect: { path: /away } }, { OPEN }", 308, 308},
		{"{ match: LISTED, filters: [GUARD], OPEN }, { OPEN }", 403, 403},
		{"{ match: { not: LISTED }, filters: [GUARD], OPEN }, { OPEN }", 403, 200},
		{"{ match: { not: LISTED }, respond: { status: 202 } }, { OPEN }", 404, 200},
		{"{ match: LISTED, respond: { status: 202 } }, { match: { not: LISTED }, OPEN }", 404, 202},
		{"{ match: LISTED, filters: [compress], OPEN }, { respond: { status: 202 } }", 202, 200},
		{"{ filters: [{ GUARD, when: LISTED }], OPEN }", 403, 403},
		{"{ filters: [{ GUARD, unless: LISTED }], OPEN }", 403, 200},
		{"{ filters: [{ GUARD, when: { not: LISTED } }], OPEN }", 403, 200},
		{"{ filters: [{ GUARD, unless: { not: LISTED } }], OPEN }", 403, 403},
	} {
		for _, otherUse := range []string{"", "trusted: [{ file: list }]\n"} {
			document := otherUse + "routes: [" + short.Replace(c.routes) + "]"
			for now, want := range map[string]int{"<html>": c.lost, "typo\n127.0.0.1": c.listed} {
				files, err := readFiles(t, document, map[string][]byte{"list": []byte("127.0.0.1")}, map[string][]byte{"list": []byte(now)})
				if got := statusOf(t, document, files); got != want || err == nil {
					t.Errorf("%s\nwith the list %q: got %d and the report %v, want %d", document, now, got, err, want)
				}
			}
		}
	}
}

func TestAPasswordFileAdmitsOnlyByItsValidLines(t *testing.T) {
	hash, _ := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	bob := "bob:" + string(hash) + "\n"
	const document = "routes: [{ filters: [basic_auth: { file: users }], respond: {} }]"
	for now, want := range map[string]int{"": 401, "typo\n" + bob: 200, "bob:!" + string(hash): 401, bob + bob: 401, "bob:!\n" + bob: 401} {
		files, _ := readFiles(t, document, map[string][]byte{"users": []byte(bob)}, map[string][]byte{"users": []byte(now)})
		if got := statusOf(t, document, files); got != want {
			t.Errorf("%q: got %d, want %d", now, got, want)
		}
	}
}

func TestACALeavesBeforeItsRevocationListButAForeignListReplacesNone(t *testing.T) {
	const document = `listeners:
  web: { bind: "127.0.0.1:1", protocol: https, tls: { certificates: [{ cert: a, key: b }], client_ca: ca, client_crl: crl } }`
	good, stolen, pair := certtest.New("good"), certtest.New("stolen"), certtest.SelfSigned(time.Hour, "a")
	known := map[string][]byte{
		"a": pair.Cert, "b": pair.Key, "ca": append(good.PEM(), stolen.PEM()...), "crl": append(good.Revoke(), stolen.Revoke()...),
	}
	renewed := append(good.Revoke(good.Issue(time.Hour, "bob")), stolen.Revoke()...)
	for _, c := range []struct{ crl, want []byte }{{known["crl"], known["crl"]}, {renewed, renewed}, {stolen.Revoke(), known["crl"]}} {
		got, err := readFiles(t, document, known, map[string][]byte{"a": pair.Cert, "b": pair.Key, "ca": good.PEM(), "crl": c.crl})
		if (err == nil) != bytes.Equal(c.crl, c.want) || !bytes.Equal(got["ca"], good.PEM()) || !bytes.Equal(got["crl"], c.want) {
			t.Errorf("got the report %v and these files:\n%s%s", err, got["ca"], got["crl"])
		}
	}
}

func TestAnEmptyValueOpensNoGuard(t *testing.T) {
	for _, guard := range []string{
		"match: { client: [] }", "match: { host: [] }", "match: { sni: [] }", "match: { method: [] }", "match: { listener: [] }",
		"match: { path: '' }", "match: { header: {} }", "match: { query: {} }", "match: { cookie: {} }", "match: { header: { a: '' } }",
		"match: { client: { file: '' } }", "match: { header: { a: '~^${EMPTY}' } }", "match: { cookie: { a: [b, '${EMPTY:-}'] } }",
		"filters: [access: { allow: [], deny: 10.0.0.0/8 }]", "filters: [{ access: { deny: 0.0.0.0/0 }, unless: { method: GET, client: [] } }]",
	} {
		_, err := config.Parse([]byte("routes: [{ respond: {}, "+guard+" }]"),
			config.Options{Filters: Check(), Lookup: func(string) (string, bool) { return "", true }})
		if err == nil || !strings.Contains(err.Error(), "is empty") {
			t.Errorf("%s: got %v, want it rejected as empty", guard, err)
		}
	}
}
