package node

import (
	"cmp"
	"crypto/ed25519"
	"encoding/base64"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/mmdbtest"
)

// What becomes of a changed file.
const (
	applies   = 'a' // the new content applies
	keeps     = 'k' // the last good content stays, with a problem
	admitsBy  = 'g' // the new content applies, with a problem
	usesBoth  = 'b' // the last good content stays, but the new one admits clients, with a problem
	isUnknown = '?'
)

// A fileRow is one use of a file.
type fileRow struct {
	keys    string // those in descriptions.json that the row stands for
	text    string // the part of the configuration that names the file
	name    string // default: f
	content func(t *testing.T) (first, replaced []byte)
	want    string // if the file is missing, empty, cut, invalid and replaced
	isLocal bool   // a cluster does not share the file
}

func fileRows() []fileRow {
	texts := func(first, replaced string) func(*testing.T) ([]byte, []byte) {
		return func(*testing.T) ([]byte, []byte) { return []byte(first), []byte(replaced) }
	}
	networks, pages := texts("10.0.0.1\n10.0.0.2\n10.0.0.3\n", "10.0.0.4\n"), texts("<p>first</p>", "<p>second</p>")
	const hash = ":$2a$04$Lk5ZzOQxqzkQ0mUQe0mN8uQ0Vn0kq3mYbJ3mXo0a1b2c3d4e5f6g6\n"
	cas := func(*testing.T) ([]byte, []byte) { return certtest.New("a").PEM(), certtest.New("b").PEM() }
	pairs := func(*testing.T) ([]byte, []byte) {
		a, b := certtest.SelfSigned(100*time.Hour, "a"), certtest.SelfSigned(200*time.Hour, "a")
		return slices.Concat(a.Cert, a.Key), slices.Concat(b.Cert, b.Key)
	}
	lists := func(*testing.T) ([]byte, []byte) {
		ca := certtest.New("root").Intermediate("clients")
		return ca.Revoke(), ca.Revoke(ca.Issue(time.Hour, "bob"))
	}
	keySet := func() []byte {
		key, _, _ := ed25519.GenerateKey(nil) // the default source cannot fail
		return []byte(`{"keys":[{"kty":"OKP","crv":"Ed25519","x":"` + base64.RawURLEncoding.EncodeToString(key) + `"}]}`)
	}
	databases := func(t *testing.T) ([]byte, []byte) {
		return mmdbtest.File(t, "81.2.69.0/24", mmdbtest.GeoLite("DE", 1)), mmdbtest.File(t, "81.2.69.0/24", mmdbtest.GeoLite("FR", 2))
	}
	const web, open = "listeners: { web: { bind: ':80' } }\n", "\nroutes: [{ respond: {} }]"
	tls := func(keys string) string {
		return "listeners: { web: { bind: ':443', protocol: https, tls: { " + keys + " } } }" + open
	}
	route := func(keys string) string { return web + "routes: [{ " + keys + " }]" }
	filtered := func(f string) string { return route("filters: [" + f + "], respond: {}") }
	pool := func(keys string) string {
		return route("pool: app") + "\npools: { app: { backends: ['10.0.0.1:443'], tls: { " + keys + " } } }"
	}
	const shop = "certificates: { cert: shop.pem, key: shop.key }, "
	return []fileRow{
		{keys: "CertificateFiles.Cert CertificateFiles.Key", text: tls("certificates: { cert: f, key: f }"), content: pairs, want: "kkkka"},
		{keys: "CertificateFiles.Directory", text: tls("certificates: { directory: d }"), name: "d/f.pem", content: pairs, want: "kkkka"},
		{keys: "ServerTLS.ClientCA", text: tls(shop + "client_ca: f"), content: cas, want: "gggga"},
		{text: tls(shop+"client_ca: f") + "\npools: { app: { backends: ['10.0.0.1:443'], tls: { ca: f } } }", content: cas, want: "bbbba"},
		{keys: "ServerTLS.ClientCRL", text: tls(shop + "client_ca: shop.pem, client_crl: f"), content: lists, want: "kkkka"},
		{keys: "ClientVerification.ClientCA", text: tls(shop + "names: { shop: { client_ca: f } }"), content: cas, want: "gggga"},
		{keys: "ClientVerification.ClientCRL", text: tls(shop + "names: { shop: { client_ca: shop.pem, client_crl: f } }"),
			content: lists, want: "kkkka"},
		{keys: "ClientTLS.CA", text: pool("ca: f"), content: cas, want: "kkkka"},
		{keys: "ClientTLS.Cert ClientTLS.Key", text: pool("ca: shop.pem, cert: f, key: f"), content: pairs, want: "kkkka"},
		{keys: "Network.File", text: filtered("access: { allow: { file: f } }"), content: networks, want: "gggga"},
		{text: filtered("access: { deny: { file: f } }"), content: networks, want: "kkkka"},
		{text: route("match: { client: { file: f } }, respond: { status: 403 }"), content: networks, want: "bbbba"},
		{text: route("match: { header: { a: { file: f } } }, respond: { status: 403 }"), content: texts("a\nb\n", "c\n"), want: "bbaba"},
		{text: filtered("{ access: { deny: 0.0.0.0/0 }, unless: { header: { a: { file: f } } } }"), content: texts("a\nb\n", "c\n"),
			want: "ggaga"},
		{keys: "ProtectSettings.Block", text: web + "protect: { block: [{ file: f }] }" + open, content: networks, want: "kkkka"},
		{keys: "basicAuthSettings.File", text: filtered("basic_auth: { file: f }"), content: texts("ann"+hash, "bob"+hash), want: "gggga"},
		{keys: "jwtSettings.Keys", text: filtered("jwt: { issuer: a, audience: b, keys: f }"), want: "gggga",
			content: func(*testing.T) ([]byte, []byte) { return keySet(), keySet() }},
		{keys: "Respond.File", text: route("respond: { file: f.html }"), name: "f.html", content: pages, want: "kaaaa"},
		{keys: "errorPageSettings.File", text: filtered("error_page: { file: f.html }"), name: "f.html", content: pages, want: "kaaaa"},
		{keys: "challengeSettings.Page", name: "f.html", content: pages, want: "kaaaa",
			text: route("filters: [challenge: { page: f.html }], pool: app") +
				"\npools: { app: { backends: ['10.0.0.1:80'], connections: { adaptive: true } } }"},
		{keys: "TrustedProxies.From", text: web + "trusted: [{ file: f }]" + open, content: networks, want: "kkkka", isLocal: true},
		{keys: "ACMESettings.CA", text: web + "acme: { ca: f }" + open, content: cas, want: "kkkka", isLocal: true},
		{keys: "TraceSettings.CA", text: web + "trace: { to: 'https://127.0.0.1:4318', ca: f }" + open, content: cas,
			want: "kkkka", isLocal: true},
		{keys: "GeoIPSettings.Country GeoIPSettings.AS", text: web + "geoip: { country: f.mmdb, as: f.mmdb }" + open, name: "f.mmdb",
			content: databases, want: "kkkka", isLocal: true},
	}
}

func TestADamagedFileHasTheSameEffectWhetherItIsLocalOrFollowed(t *testing.T) {
	t.Parallel()
	for _, row := range fileRows() {
		for _, isAdopted := range []bool{false, true} {
			want := row.want
			if isAdopted && !row.isLocal {
				want = string(keeps) + want[1:] // a missing file keeps its shared content
			}
			withStoppedLab(t, func(l followLab) {
				if got := l.damage(row, isAdopted); got != want {
					l.t.Errorf("%s\nadopted: %v; got %s, want %s", row.text, isAdopted, got, want)
				}
			})
		}
	}
}

// damage changes the file of a row in each way, and returns the results. It restores the file in between.
func (l followLab) damage(row fileRow, isAdopted bool) (results string) {
	name := cmp.Or(row.name, "f")
	first, replaced := row.content(l.t)
	if err := os.Mkdir(filepath.Join(l.dir, "d"), 0o700); err != nil {
		l.t.Fatal(err)
	}
	l.origin.Filters = filter.Check()
	l.must("certificate shop 10000h", "")
	l.must("write "+name, string(first))
	l.must("file", policySettings+row.text)
	l.must("start", "")
	if isAdopted {
		l.must("adopt", "")
	}
	for _, content := range [][]byte{nil, {}, first[:len(first)/2], []byte("<html>failed</html>\n"), replaced} {
		l.must("write "+name, string(first))
		if got := l.effectOf(name, first, first); got != applies {
			l.t.Errorf("%s\nadopted: %v; the repaired file has the result %c: %s", row.text, isAdopted, got, l.status())
		}
		l.must("write "+name, string(content))
		if content == nil {
			l.must("rm "+name, "")
		}
		results += string(l.effectOf(name, first, content))
	}
	return results
}

func (l followLab) effectOf(name string, old, changed []byte) byte {
	l.must("wait 8s", "")
	s := l.node.Snapshot()
	hasProblem := slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Subject == "files" })
	main, present := string(s.Files()[name]), string(s.Files()[config.Present(s.Files(), name)])
	switch {
	case main == string(changed) && present == main && !hasProblem:
		return applies
	case !hasProblem:
		return isUnknown
	case main == string(changed):
		return admitsBy
	case main == string(old) && present == main:
		return keeps
	case main == string(old) && present == string(changed):
		return usesBoth
	}
	return isUnknown
}

func TestEachKeyThatNamesAFileHasARow(t *testing.T) {
	// Other parts of lbd read these files by themselves, so they are neither shared nor kept.
	readElsewhere := regexp.MustCompile(`^(ACMEBinding|BGPPeer|CacheDisk|ClusterSettings|DNSUpdate|Discovery|StoreSettings|Folder)\.|` +
		`^NodeSettings\.VariablesFile$`)
	var covered []string
	for _, row := range fileRows() {
		covered = append(covered, strings.Fields(row.keys)...)
	}
	descriptions, err := os.ReadFile("../../../internal/config/descriptions.json")
	namesFile := regexp.MustCompile(`"\w+\.(\w+\.\w*File": "[A-Z]|\w+\.\w+": "(?:[A-Z]+ f|F)ile (?:with|in|to))`)
	keys := namesFile.FindAllSubmatch(descriptions, -1)
	if len(keys) < len(covered) {
		t.Fatalf("found %d keys; error: %v", len(keys), err)
	}
	for _, found := range keys {
		if key, _, _ := strings.Cut(string(found[1]), `"`); !slices.Contains(covered, key) && !readElsewhere.MatchString(key) {
			t.Errorf("%s names a file, but fileRows lacks it", key)
		}
	}
}

func TestADamagedFollowedListAdmitsNobodyAgainAfterARestartOrAStaleDeploy(t *testing.T) {
	t.Parallel()
	objects := strings.Replace(followedObjects, "status: 200", "status: 403", 1)
	withFollowLab(t, objects, func(followLab) {}, func(l followLab) {
		stale, slip := l.files([]string{"files=a.lst"}), []byte("10.0.0.2\n10.1/16\n")
		l.save(string(slip))
		expect := func(when string) {
			if got := l.effectOf("a.lst", stale["a.lst"].Content, slip); got != usesBoth {
				t.Errorf("%s: got %c", when, got)
			}
		}
		expect("after the edit")
		l.halt()
		l.must("start", "")
		expect("after a restart")
		deploy := api.Draft{Text: []byte(objects + "#\n"), Files: stale}
		if _, err := l.node.Config().Apply(l.t.Context(), deploy, api.ChangeOptions{}); err != nil {
			t.Fatal(err)
		}
		if files := l.node.Snapshot().Files(); config.Present(files, "a.lst") == "a.lst" {
			t.Error("the deploy has brought the last good list back")
		}
	})
}

func TestAPutOfTheSharedContentEndsTheProblemOfARemovedCopy(t *testing.T) {
	t.Parallel()
	withFollowLab(t, followedObjects, func(l followLab) { l.must("write copy", "10.0.0.1") }, func(l followLab) {
		l.must("rm a.lst", "")
		for _, want := range []bool{true, false} {
			l.must("wait 10s", "")
			if status := l.status(); strings.Contains(status, "lbctl config put") != want {
				t.Errorf("status: %s", status)
			}
			l.must("put files=a.lst=copy", "")
		}
	})
}

func TestANodeFollowsTheFilesThatAnEditAddsFromItsDisk(t *testing.T) {
	t.Parallel()
	withFollowLab(t, followedObjects, func(followLab) {}, func(l followLab) {
		both := strings.Replace(followedObjects, "{ file: a.lst }", "[{ file: b.lst }, { file: c.lst }]", 1)
		l.must("write b.lst", "10.0.1.1")
		l.must("write c.lst", "10.0.2.1")
		l.must("write elsewhere", "10.0.3.1")
		l.must("apply files=b.lst,c.lst=elsewhere", both)
		l.must("write b.lst", "10.0.1.2")
		l.expectInUse("after an apply", true, "b.lst")
		l.expectInUse("with another content", false, "c.lst")

		l.must("put files=b.lst=elsewhere", "")
		l.must("wait 10s", "")
		l.must("apply files=a.lst", followedObjects)
		l.must("write b.lst", "10.0.3.1")
		l.must("apply files=b.lst,c.lst", both)
		l.must("write b.lst", "10.0.1.3")
		l.expectInUse("after a put, and an apply that brings the file back", false, "b.lst")

		backup := api.Draft{Text: []byte(both), Files: l.files([]string{"files=b.lst"})}
		if _, err := l.node.Config().RestoreObjects(l.t.Context(), backup, api.ChangeOptions{}); err != nil {
			t.Fatal(err)
		}
		l.must("write b.lst", "10.0.1.4")
		l.expectInUse("after a restore", true, "b.lst")
	})
}

func TestTheHistoryHasTheReasonOfAnEdit(t *testing.T) {
	t.Parallel()
	withFollowLab(t, followedObjects, func(followLab) {}, func(l followLab) {
		d := api.Draft{Text: []byte(followedObjects + "#\n")}
		_, err := l.node.Config().Apply(l.t.Context(), d, api.ChangeOptions{Reason: "4f2a9c1"})
		if got := l.node.Config().History(l.t.Context())[0]; err != nil || got.Reason != "4f2a9c1" {
			t.Errorf("got %+v, %v", got, err)
		}
	})
}
