package daemon

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/base64"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"golang.org/x/crypto/bcrypt"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// guardedObjects has a guard for each file of guardFiles, and one for a variable. The second list guards by exclusion.
const guardedObjects = `
listeners:
  web: { bind: ":%d" }
  mtls: { bind: ":%d", protocol: https, tls: { certificates: [{ cert: site.pem, key: site.key }], client_ca: cas, client_crl: crl } }
routes:
  - { match: { listener: web, path: /users }, filters: [basic_auth: { file: users }], respond: {} }
  - { match: { listener: web, path: /keys }, filters: [jwt: { issuer: id, audience: api, keys: keys }], respond: {} }
  - { match: { listener: web, path: /guests, client: { file: guests } }, respond: {} }
  - { match: { listener: web, path: /staff, not: { client: { file: staff } } }, filters: [access: { deny: 0.0.0.0/0 }], respond: {} }
  - { match: { listener: web, path: /staff }, respond: {} }
  - { match: { path: /cas, listener: mtls }, respond: {} }
  - { match: { listener: web, path: /token, header: { x-token: ${TOKEN} } }, respond: {} }
  - { match: { listener: web, path: /open }, respond: { body: "%d" } }
`

var guardFiles = []string{"users", "keys", "guests", "staff", "cas"}

// A person has a credential of each kind.
type person struct {
	name, address, bearer string
	certificate           tls.Certificate
	entries               map[string]string // what admits the person, by file
}

func newPerson(number int) (p person, crl []byte) {
	p = person{name: fmt.Sprint("secret-", number), address: fmt.Sprint("192.0.2.", number)}
	ca := certtest.New(p.address)
	p.certificate = ca.Issue(24*time.Hour, p.name).TLS()
	public, private, _ := ed25519.GenerateKey(nil)
	token := jwt.NewWithClaims(jwt.SigningMethodEdDSA, jwt.MapClaims{"iss": "id", "aud": "api", "exp": time.Now().Add(24 * time.Hour).Unix()})
	token.Header["kid"] = p.address
	p.bearer, _ = token.SignedString(private)
	hash, _ := bcrypt.GenerateFromPassword([]byte(p.name), bcrypt.MinCost)
	p.entries = map[string]string{
		"users": p.address + ":" + string(hash), "guests": p.address, "staff": p.address, "cas": string(ca.PEM()),
		"keys": fmt.Sprintf(`{"kty":"OKP","crv":"Ed25519","kid":%q,"x":%q}`, p.address, base64.RawURLEncoding.EncodeToString(public)),
	}
	return p, ca.Revoke()
}

// admitted says for each person whether a guard lets them in.
type admitted [3]bool

// accessModel operates real daemons, and knows whom each of their guards must admit.
type accessModel struct {
	t      *testing.T
	random *rand.Rand
	hosts  []*host
	dial   func(ctx context.Context, host, port int) (net.Conn, error)
	ports  [2]int
	people [len(admitted{})]person

	inForce map[string]admitted // by file
	onDisk  map[string]admitted // what the copies in the first host's directory grant; a deleted file has no entry
	byPut   map[string]bool     // the files that put wrote last
	texts   map[string]string   // the contents of the shared files
	ignored map[string]bool     // the files whose copies the adopting node no longer follows
	tokens  map[*host]int       // the person whose name is in $TOKEN
	shared  bool
	full    *host // the host whose data_dir takes no writes, or nil
}

func (m *accessModel) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *accessModel) anyHost() *host { return m.hosts[m.random.IntN(len(m.hosts))] }

func (m *accessModel) objects() string {
	return fmt.Sprintf(guardedObjects, m.ports[0], m.ports[1], m.random.Int())
}

// admits sends one request with all credentials of a person.
func (m *accessModel) admits(host int, guard string, p person) bool {
	scheme, port := "http", m.ports[0]
	if guard == "cas" {
		scheme, port = "https", m.ports[1]
	}
	r, _ := http.NewRequest("GET", scheme+"://site/"+guard, nil)
	r.Header = http.Header{"X-Forwarded-For": {p.address}, "X-Token": {p.name}, "Authorization": {"Bearer " + p.bearer}}
	if guard == "users" {
		r.SetBasicAuth(p.address, p.name)
	}
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return m.dial(ctx, host, port) },
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true,
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &p.certificate, nil }},
	}}
	res, err := client.Do(r)
	if err != nil {
		return false
	}
	res.Body.Close()
	return res.StatusCode == http.StatusOK
}

// check waits until the daemons agree with the model. A withdrawn credential fails the test at once, unless the node
// has yet to notice an edit.
func (m *accessModel) check(mayLag bool) {
	m.t.Helper()
	m.checkFiles(guardFiles, mayLag)
}

func (m *accessModel) checkFiles(files []string, mayLag bool) {
	m.t.Helper()
	var wrong []string
	poll.Until(time.Minute, 200*time.Millisecond, func() bool {
		wrong = nil
		for i, h := range m.hosts {
			if !m.admits(i, "open", m.people[0]) {
				m.t.Fatalf("%s does not serve its open route", h.name)
			}
			for _, guard := range append([]string{"token"}, files...) {
				for number, p := range m.people {
					want := m.inForce[guard][number] || guard == "token" && m.tokens[h] == number
					got := m.admits(i, guard, p)
					if got && !want && !mayLag {
						m.t.Fatalf("%s admits person %d by %s", h.name, number, guard)
					}
					if got != want {
						wrong = append(wrong, fmt.Sprintf("%s admits person %d by %s: %v", h.name, number, guard, got))
					}
				}
			}
		}
		return wrong == nil
	})
	if wrong != nil {
		m.t.Fatal(strings.Join(wrong, "\n"))
	}
}

func (m *accessModel) text(file string, who admitted, typo bool) string {
	var entries []string
	for number, p := range m.people {
		if who[number] {
			entries = append(entries, p.entries[file])
		}
	}
	if typo {
		entries = slices.Insert(entries, m.random.IntN(len(entries)+1), "{}")
	}
	if file == "keys" && entries != nil {
		return `{"keys":[` + strings.Join(entries, ",") + "]}"
	}
	return strings.Join(entries, "\n")
}

// draw returns a new content for a file.
func (m *accessModel) draw(file string) (who admitted, text string) {
	if m.random.IntN(4) > 0 {
		for i := range who {
			who[i] = m.random.IntN(3) > 0
		}
	}
	// A command rejects a bad or empty list that may shut clients out.
	isStrict := m.shared && file == "staff"
	typo := !isStrict && m.random.IntN(3) == 0
	m.t.Logf("%s admits %v; typo: %v", file, who, typo)
	text = m.text(file, who, typo)
	if isStrict {
		text += "\n# empty"
	}
	return who, text
}

func (m *accessModel) write(file, text string) {
	for _, h := range m.hosts {
		m.must(os.WriteFile(filepath.Join(h.dir, file), []byte(text), 0o600))
	}
}

// edit rewrites or deletes some of the files on the disks.
func (m *accessModel) edit() {
	for _, file := range guardFiles {
		switch m.random.IntN(6) {
		case 0:
			m.t.Log(file, "is deleted")
			delete(m.onDisk, file)
			for _, h := range m.hosts {
				m.must(os.RemoveAll(filepath.Join(h.dir, file)))
			}
		case 1, 2, 3:
			who, text := m.draw(file)
			m.onDisk[file] = who
			m.write(file, text)
		}
	}
	if !m.shared {
		m.inForce = maps.Clone(m.onDisk)
	}
}

func (m *accessModel) editAndWait() {
	m.edit()
	m.check(true)
}

func (m *accessModel) editAndReload() {
	m.edit()
	for _, h := range m.hosts {
		h.tryCtl("config", "reload") // its status reports the bad files
	}
	m.check(m.full != nil) // a reload that cannot be saved fails
}

// change runs a command on the shared configuration, and reports whether it has taken effect.
func (m *accessModel) change(args ...string) bool {
	code, out := m.anyHost().tryCtl(append([]string{"config"}, args...)...)
	isUnsaved := len(m.hosts) == 1 && m.full != nil
	if code != 0 && !isUnsaved {
		m.t.Fatalf("%v: exit code %d: %s", args, code, out)
	}
	return code == 0
}

func (m *accessModel) put() {
	file, path := guardFiles[m.random.IntN(len(guardFiles))], filepath.Join(m.t.TempDir(), "new")
	who, text := m.draw(file)
	m.must(os.WriteFile(path, []byte(text), 0o600))
	if !m.change("put", file+"="+path) {
		return
	}
	if text != m.texts[file] {
		m.inForce[file], m.texts[file], m.byPut[file] = who, text, true
	}
	if local, err := os.ReadFile(filepath.Join(m.hosts[0].dir, file)); err != nil || string(local) != text {
		m.ignored[file] = true
	}
}

// apply deploys the files on the disk. If that would undo a put, it must fail, and is then forced.
func (m *accessModel) apply() {
	m.edit()
	m.write("site.yaml", m.objects())
	args, changed := []string{"apply", "-f", filepath.Join(m.hosts[0].dir, "site.yaml")}, map[string]string{}
	for file := range m.onDisk {
		if text, _ := os.ReadFile(filepath.Join(m.hosts[0].dir, file)); string(text) != m.texts[file] {
			changed[file] = string(text)
		}
	}
	conflicts := slices.DeleteFunc(slices.Collect(maps.Keys(changed)), func(file string) bool { return !m.byPut[file] })
	if len(conflicts) > 0 {
		if code, out := m.anyHost().tryCtl(append([]string{"config"}, args...)...); code == 0 || !strings.Contains(out, "conflicts") {
			m.t.Fatalf("an apply that undoes a put has exit code %d: %s", code, out)
		}
		m.checkFiles(conflicts, false) // the adopting node may follow the other files, and share their edits by itself
		args = append(args, "--force")
	}
	isApplied := m.change(args...)
	for file, text := range changed {
		if isApplied || !m.ignored[file] { // the node shares the edits of followed files, even if it cannot save them
			m.inForce[file], m.texts[file], m.byPut[file] = m.onDisk[file], text, false
		}
	}
	if !isApplied {
		m.check(true)
	}
}

// restart ends a supervisor, and starts it with another token. With a typo, it must fall back on its last text.
func (m *accessModel) restart(signal syscall.Signal, typo bool) {
	h := cmp.Or(m.full, m.anyHost())
	h.daemon.Process.Signal(signal)
	h.until("lbd has ended", func() bool { return h.daemon.Process.Signal(syscall.Signal(0)) != nil })
	m.setToken(h, (m.tokens[h]+1)%len(m.people))
	if typo {
		h.replaceInFile("\nlog:", "\nlgo:")
		defer h.replaceInFile("\nlgo:", "\nlog:")
	}
	h.daemon = h.start()
	if typo && !h.hasProblem("has errors") {
		m.t.Errorf("%s hides that it does not run its file: %v", h.name, h.problemTexts())
	}
}

func (m *accessModel) setToken(h *host, person int) {
	m.tokens[h], h.environment = person, append(h.environment, "TOKEN="+m.people[person].name)
}

// toggleDisk makes the saves of one node fail as on a full disk, by taking the names of their temporary files.
func (m *accessModel) toggleDisk() {
	h := cmp.Or(m.full, m.anyHost())
	for _, name := range []string{"current.json.new", "last-good-files.new"} {
		path := filepath.Join(h.dir, "data", name)
		if m.full != nil {
			m.must(os.RemoveAll(path))
		} else {
			h.until("no save is in progress", func() bool { return os.MkdirAll(filepath.Join(path, "full"), 0o700) == nil })
		}
	}
	if m.full != nil {
		h = nil
	}
	m.full = h
}

func (m *accessModel) admitAll() {
	for _, file := range guardFiles {
		m.onDisk[file] = admitted{true, true, true}
		m.texts[file] = m.text(file, m.onDisk[file], false)
		m.write(file, m.texts[file])
	}
	m.inForce = maps.Clone(m.onDisk)
}

// start runs the hosts, whose files have no objects yet.
func (m *accessModel) start() {
	m.onDisk, m.byPut, m.texts, m.tokens = map[string]admitted{}, map[string]bool{}, map[string]string{}, map[*host]int{}
	m.ignored = map[string]bool{}
	crls := make([][]byte, len(m.people))
	for i := range m.people {
		m.people[i], crls[i] = newPerson(i)
	}
	m.write("crl", string(slices.Concat(crls...)))
	m.admitAll()
	objects, pair := m.objects(), certtest.SelfSigned(90*24*time.Hour, "site")
	for _, h := range m.hosts {
		m.must(pair.Write(h.dir, "site"))
		h.replaceInFile("\nnode:", objects+"trusted: [127.0.0.0/8, 10.77.0.0/24]\nnode:")
		m.setToken(h, 0)
		h.daemon = h.start()
	}
	m.check(false)
}

// shuffle runs the given changes among faults, all in a random order.
func (m *accessModel) shuffle(changes map[string]func()) {
	steps := map[string]func(){
		"disk":    m.toggleDisk,
		"crash":   func() { m.restart(syscall.SIGKILL, m.random.IntN(2) == 0) },
		"restart": func() { m.restart(syscall.SIGTERM, true) },
		"upgrade": func() { m.anyHost().ctl(0, "upgrade", "--wait") },
	}
	maps.Copy(steps, changes)
	order := slices.Concat(slices.Sorted(maps.Keys(steps)), slices.Repeat(slices.Sorted(maps.Keys(changes)), 2))
	m.random.Shuffle(len(order), reflect.Swapper(order))
	for _, name := range order {
		m.t.Log(name)
		steps[name]()
		m.check(false)
	}
}

func (m *accessModel) run(shared bool) {
	m.start()
	if shared {
		m.shared = m.change("adopt")
		m.shuffle(map[string]func(){"put": m.put, "put again": m.put, "apply": m.apply})
	} else {
		m.shuffle(map[string]func(){"edit": m.editAndWait, "reload": m.editAndReload})
	}
	for _, h := range m.hosts {
		saved, _ := exec.Command("grep", "-rl", "secret-[0-9]", h.dir).Output()
		if len(saved) > 0 || strings.Contains(h.out.String(), "secret-") {
			m.t.Errorf("%s has logged a token, or saved it in %q", h.name, saved)
		}
	}
}

var withdrawalSeed = flag.Uint64("withdrawal-seed", 0, "seed of TestWithdrawnAccessStaysWithdrawn; 0 draws one")

func TestWithdrawnAccessStaysWithdrawn(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	seed := cmp.Or(*withdrawalSeed, testenv.Seed())
	t.Logf("-withdrawal-seed %d", seed)
	for owner, shared := range map[string]bool{"files": false, "shared": true} {
		t.Run("one node, "+owner, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			text, _ := os.ReadFile(s.file())
			s.replaceInFile(string(text[bytes.Index(text, []byte("listeners:")):]), "")
			m := accessModel{t: t, random: rand.New(rand.NewPCG(seed, 0)), hosts: []*host{{site: s, name: "the node"}}, ports: [2]int{s.port, porttest.Free(t)}}
			m.dial = func(_ context.Context, _, port int) (net.Conn, error) {
				return net.Dial("tcp", fmt.Sprint("127.0.0.1:", port))
			}
			m.run(shared)
		})
		t.Run("three nodes, "+owner, func(t *testing.T) {
			t.Parallel()
			m := accessModel{t: t, random: rand.New(rand.NewPCG(seed, 0)), ports: [2]int{8080, 8443}}
			r, key := newRack(t, 0, m.random)
			for i := range 3 {
				m.hosts = append(m.hosts, r.newHost(i, key))
			}
			m.hosts[0].replaceInFile(r.objects(1), "")
			m.dial = func(ctx context.Context, host, port int) (net.Conn, error) {
				return r.hub.dial(ctx, "tcp", fmt.Sprintf("10.77.0.%d:%d", host+1, port))
			}
			m.run(shared)
		})
	}
}
