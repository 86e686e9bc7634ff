package main

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/cirque-lb/lb/internal/testing/certtest"
)

// A site has the bodies and the files that all rows share.
type site struct {
	dir         string
	bodies      map[string][][]byte // the variants, by name
	certificate tls.Certificate
	bcrypt      string // the hash of the password
}

// variants is the number of different pages, which keeps the CPU from learning one of them.
const variants = 64

func newSite(dir string) (*site, error) {
	pair := certtest.SelfSigned(24*time.Hour, siteName)
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), 5) // the cost that htpasswd takes
	if err != nil {
		return nil, err
	}
	apr1, err := exec.Command("openssl", "passwd", "-apr1", "secret").Output()
	if err != nil {
		return nil, fmt.Errorf("openssl passwd: %w", err)
	}
	s := &site{dir: dir, certificate: pair.TLS(), bcrypt: string(hash)}
	return s, errors.Join(os.Chmod(dir, 0o755), os.Mkdir(dir+"/www", 0o755), pair.Write(dir, "cert"), s.readBodies(),
		s.write("bcrypt", "alice:"+s.bcrypt+"\n"), s.write("apr1", "alice:"+string(apr1)), writeKeys(s))
}

func (s *site) write(name, text string) error {
	return os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o644)
}

func (s *site) clientTLS() *tls.Config {
	return &tls.Config{InsecureSkipVerify: true, ServerName: siteName}
}

// readBodies takes real prose and source code from Go's source tree. Not every installation has Go's HTML documents.
func (s *site) readBodies() error {
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return fmt.Errorf("go env GOROOT: %w", err)
	}
	var text []byte
	for _, name := range []string{"testdata/Isaac.Newton-Opticks.txt", "net/http/server.go", "net/http/transport.go", "net/http/request.go",
		"net/http/client.go", "net/http/fs.go", "net/http/serve_test.go", "net/http/transport_test.go"} {
		file, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(root)), "src", name))
		if err != nil {
			return err
		}
		text = append(text, file...)
	}
	s.bodies = map[string][][]byte{"small": {text[:1024]}, "large": {text[:min(len(text), 1_000_000)]}}
	words := strings.Fields(string(text[:200_000]))
	for i := range variants {
		var records []any
		for range 17 {
			at := random.IntN(len(words) - 3)
			records = append(records, map[string]any{"id": random.IntN(1e7), "name": strings.Join(words[at:at+3], " "),
				"price": float64(random.IntN(1e4)) / 100, "in_stock": random.IntN(2) == 0, "updated": time.Unix(1.7e9+random.Int64N(1e7), 0).UTC()})
		}
		list, err := json.Marshal(records)
		if err != nil {
			return err
		}
		s.bodies["json"], s.bodies["page"] = append(s.bodies["json"], list), append(s.bodies["page"], text[i*3600:][:60_000])
	}
	return nil
}

// random has a fixed seed, so that each run has the same names and bodies.
var random = rand.New(rand.NewPCG(1, 1))

func word(least, most int) string {
	letters := make([]byte, least+random.IntN(most-least+1))
	for i := range letters {
		letters[i] = byte('a' + random.IntN(26))
	}
	return string(letters)
}

func generate(n int, one func() string) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = one()
	}
	return all
}
