package daemon

import (
	"bytes"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// certbotRack is a cluster whose first node has the files of certbot.
type certbotRack struct {
	*rack
	live    string // the directory with the links to the newest certificate
	secrets [][]byte
}

const shopObjects = `
listeners:
  web: { bind: ":8080" }
  tls: { bind: ":8443", protocol: https, tls: { certificates: [{ cert: %[1]s/fullchain.pem, key: %[1]s/privkey.pem }] } }
routes:
  - { match: { path: /admin }, respond: { status: 403, body: forbidden } }
  - { respond: { status: 200, body: welcome } }
`

// join starts a node whose file has these objects.
func (r *rack) join(key cluster.Key, objects string) (h *host, awaitReady func()) {
	h = r.newHost(len(r.hosts), key)
	if len(r.hosts) == 0 {
		h.replaceInFile(r.objects(1), "")
	}
	h.replaceInFile("\nnode:", objects+"\nnode:")
	h.daemon, awaitReady = h.launch()
	r.hosts = append(r.hosts, h)
	return h, awaitReady
}

// renew creates a certificate as certbot does. Each one ends later than the one before.
func (s *certbotRack) renew(name string) {
	pair, archive := certtest.SelfSigned(time.Duration(90+len(s.secrets))*24*time.Hour, name), s.t.TempDir()
	err := errors.Join(pair.Write(archive, "new"), os.MkdirAll(s.live, 0o700))
	for link, target := range map[string]string{"fullchain.pem": "new.pem", "privkey.pem": "new.key"} {
		os.Remove(filepath.Join(s.live, link))
		err = errors.Join(err, os.Symlink(filepath.Join(archive, target), filepath.Join(s.live, link)))
	}
	if err != nil {
		s.t.Fatal(err)
	}
	s.secrets = append(s.secrets, bytes.Split(pair.Key, []byte("\n"))[1], []byte(base64.StdEncoding.EncodeToString(pair.Key)[48:96]))
}

// get returns the name in the certificate of a node and its response, or the error.
func (s *certbotRack) get(node int, path string) string {
	c := http.Client{
		Timeout: time.Minute, Transport: &http.Transport{
			DialContext: s.hub.dial, DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		},
	}
	res, err := c.Get(fmt.Sprintf("https://10.77.0.%d:8443%s", node+1, path))
	if err != nil {
		return "error: " + err.Error()
	}
	defer res.Body.Close()
	return fmt.Sprint(res.TLS.PeerCertificates[0].DNSNames[0], " ", res.StatusCode)
}

func (s *certbotRack) allRespond(when, want string) {
	s.t.Helper()
	for i, h := range s.hosts {
		if got := s.get(i, "/admin"); !strings.HasPrefix(got, want) {
			s.t.Fatalf("%s, %s responds with %q, want %q", when, h.name, got, want)
		}
	}
}

// edit runs lbctl config with a text that replaces the shared one.
func (s *certbotRack) edit(on *host, code int, objects string, args ...string) string {
	s.t.Helper()
	file := filepath.Join(s.t.TempDir(), "new.yaml")
	if err := os.WriteFile(file, []byte(objects), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return on.ctl(code, append([]string{"config", "apply", "-f", file}, args...)...)
}

func (s *certbotRack) wantNoKey(where string, text []byte) {
	for _, secret := range s.secrets {
		if bytes.Contains(text, secret) {
			s.t.Errorf("%s has a private key", where)
		}
	}
}

func TestAllNodesServeTheFilesAndBlocksOfTheSharedConfiguration(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r, key := newRack(t, 0, rand.New(rand.NewPCG(1, 0)))
	s := &certbotRack{rack: r, live: filepath.Join(t.TempDir(), "live")}
	objects := fmt.Sprintf(shopObjects, s.live)
	const firstDay = "\nlisteners: { web: { bind: \":8080\" } }\nroutes: [{ respond: { status: 200, body: outdated } }]"
	s.renew("first.example")
	one, awaitOne := r.join(key, objects)
	two, awaitTwo := r.join(key, firstDay)
	awaitOne()
	awaitTwo()

	// Each node has its own file.
	one.until("the status names the difference", func() bool {
		_, out := one.tryCtl("status")
		return strings.Contains(out, " of edge-2 differs from that of this node in ") &&
			strings.Contains(out, "listeners.tls")
	})
	two.replaceInFile("routes:", "rutes:")
	two.ctl(3, "config", "reload")
	if out := one.ctl(8, "status"); !strings.Contains(out, "on edge-2: config "+two.file()+" has errors") {
		t.Errorf("edge-1 does not report the failed reload of edge-2:\n%s", out)
	}
	two.replaceInFile("rutes:", "routes:")

	// No node has the files on its disk after they are shared.
	one.ctl(0, "config", "adopt")
	checkout := t.TempDir()
	if err := os.CopyFS(checkout, os.DirFS(s.live)); err != nil { // copies the links
		t.Fatal(err)
	}
	s.renew("second.example")
	for _, h := range r.hosts {
		h.until("the renewal is shared", func() bool {
			status, err := h.api().Status(t.Context())
			return err == nil && status.Generation == "2@edge-1"
		})
	}
	s.allRespond("when edge-1 has followed a renewal", "second.example 403")
	one.ctl(0, "config", "reload")
	os.RemoveAll(s.live)
	s.allRespond("after a renewal", "second.example 403")

	// A deploy gives the previous certificate a new time.
	err := os.Rename(checkout, s.live)
	for _, name := range []string{"fullchain.pem", "privkey.pem"} {
		err = errors.Join(err, os.Chtimes(filepath.Join(s.live, name), time.Time{}, time.Now()))
	}
	if err != nil {
		t.Fatal(err)
	}
	if out := s.edit(one, 0, one.ctl(0, "config", "show"), "--if-match", "1@edge-1"); !strings.Contains(out, "this copy is outdated") {
		t.Errorf("the edit does not report the outdated files: %s", out)
	}
	one.ctl(0, "config", "reload")
	os.RemoveAll(s.live)
	s.allRespond("after a deploy with the previous certificate", "second.example 403")
	s.edit(two, 0, objects+"protect: { block: [10.77.0.254/32] }")
	s.allRespond("with a block", "error")
	s.renew("third.example")
	elsewhere := s.live + ".new"
	if err := os.Rename(s.live, elsewhere); err != nil {
		t.Fatal(err)
	}
	cert := s.live + "/fullchain.pem=" + elsewhere + "/fullchain.pem"
	one.ctl(3, "config", "put", cert)
	printed := one.ctl(0, "config", "put", cert, s.live+"/privkey.pem="+elsewhere+"/privkey.pem")
	two.ctl(0, "config", "rollback")
	s.allRespond("after a rollback", "third.example 403")

	// A new node needs only the newest key of the cluster.
	newer := cluster.NewKey()
	for _, change := range []admin.KeyChange{{Action: "add", Key: newer.String()}, {Action: "use", Key: newer.Name()},
		{Action: "remove", Key: key.Name()}} {
		for _, h := range r.hosts {
			h.until(change.Action+" on "+h.name, func() bool { return h.api().ChangeKey(t.Context(), change, api.ChangeOptions{}) == nil })
		}
	}
	three, awaitThree := r.join(newer, firstDay)
	awaitThree()
	s.allRespond("when a new node is ready", "third.example 403")

	// A node that cannot apply the configuration fails a dry run, and takes no traffic.
	taken := three.space.listen(":8081")
	defer taken.Close()
	moved := strings.Replace(objects, "8080", "8081", 1)
	if out := s.edit(one, 3, moved, "--dry-run"); !strings.Contains(out, "edge-2  accepted") || !strings.Contains(out, "edge-3  rejected") {
		t.Errorf("dry run: %s", out)
	}
	s.edit(one, 8, moved)
	three.until("edge-3 withdraws", func() bool { return !three.ready() })
	taken.Close()
	three.until("edge-3 returns", three.ready)

	printed += one.ctl(0, "config", "show") + one.ctl(0, "config", "history", "-o", "json") +
		one.ctl(0, "cert", "list", "-o", "json") + one.ctl(0, "events", "-o", "json")
	s.wantNoKey("the output of lbctl", []byte(printed))
	for _, h := range r.hosts {
		s.wantNoKey("the log of "+h.name, []byte(h.out.String()))
		filepath.WalkDir(filepath.Join(h.dir, "data"), func(path string, _ fs.DirEntry, _ error) error {
			content, _ := os.ReadFile(path)
			s.wantNoKey(path, content)
			return nil
		})
	}
}

func TestARestoredClusterKeepsARenewalAgainstTheCertificateBefore(t *testing.T) {
	t.Parallel()
	lost, key := newRack(t, 0, rand.New(rand.NewPCG(1, 0)))
	s := &certbotRack{rack: lost, live: filepath.Join(t.TempDir(), "live")}
	objects, checkout := fmt.Sprintf(shopObjects, s.live), t.TempDir()
	s.renew("first.example")
	h, await := lost.join(key, objects)
	await()
	h.ctl(0, "config", "adopt")
	err := os.CopyFS(checkout, os.DirFS(s.live))
	s.renew("second.example")
	files := []string{filepath.Join(s.live, "fullchain.pem"), filepath.Join(s.live, "privkey.pem")}
	h.ctl(0, append([]string{"config", "put"}, files...)...)
	backup, backupErr := h.api().Backup(t.Context())
	if err = errors.Join(err, backupErr, os.RemoveAll(s.live)); err != nil {
		t.Fatal(err)
	}

	s.rack, key = newRack(t, 0, rand.New(rand.NewPCG(2, 0)))
	h, await = s.join(key, "\nlisteners: { web: { bind: \":8080\" } }\nroutes: [{ respond: { status: 200 } }]")
	await()
	if _, err := h.api().Restore(t.Context(), backup, api.ChangeOptions{}); err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	if err := errors.Join(os.Rename(checkout, s.live), os.Chtimes(files[0], now, now), os.Chtimes(files[1], now, now)); err != nil {
		t.Fatal(err)
	}
	s.edit(h, 3, objects)
	s.allRespond("after a deploy with the previous certificate", "second.example 403")
}
