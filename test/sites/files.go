package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
)

// writeFiles creates the files that the configurations expect in /etc/lbd.
func writeFiles(dir string, ca *certtest.Authority) (err error) {
	const day = 24 * time.Hour
	for name, content := range map[string][]byte{
		"ca.pem":           ca.PEM(),
		"site.pem":         combined(ca.Issue(day, "site", "home.example", "matrix.example")),
		"certs/matrix.pem": combined(ca.Issue(day, "matrix.example", "matrix.example", "main.example")),
		"cdn.lst":          []byte("198.51.100.0/24\n"),
		"blocked.lst":      []byte("203.0.113.66\n10.7.0.66\n"),
		"captcha.lst":      []byte("203.0.113.128/25\n"),
		"office.lst":       []byte("10.7.0.0/16\n"),
		"www/index.html":   []byte("<p>Home.</p>\n"),
		"www/site.css":     []byte("p { color: red }\n"),
		"sorry.html":       []byte("<p>Sorry.</p>\n"),
		"users.htpasswd":   []byte("alice:$2a$10$lRdqiRf8FTzstQoi1HPwI.MB5HcDo8iKXl6/qB8z9HSi2YxaifSOa\n"),
	} {
		path := filepath.Join(dir, name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, content, 0o644))
	}
	return errors.Join(err, ca.Issue(day, "proxy").Write(dir, "client"))
}

func combined(p certtest.Pair) []byte { return append(p.Cert, p.Key...) }

// withFilesIn returns a configuration that reads its files from a directory.
func withFilesIn(dir, text string) string { return strings.ReplaceAll(text, "/etc/lbd/", dir+"/") }
