package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// The versions of tlsfuzzer, which is not on PyPI, and of the TLS library that it requires.
const (
	commit  = "14555fe211456c46deccc4b2d94751dbd894aece"
	tlslite = "tlslite-ng==0.9.0b2"
)

// install downloads tlsfuzzer unless the folder has it, and returns its path. The scripts need a certificate with RSA.
func install(folder, source string) (dir string, err error) {
	if dir, err = filepath.Abs(filepath.Join(folder, commit[:12])); err != nil {
		return "", err
	}
	complete := filepath.Join(dir, "complete")
	if _, err := os.Stat(complete); err == nil {
		return dir, nil
	}
	if err := os.RemoveAll(dir); err != nil {
		return "", err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	for _, c := range []*exec.Cmd{
		exec.Command("git", "init", "-q"),
		exec.Command("git", "remote", "add", "origin", source),
		exec.Command("git", "fetch", "-q", "--depth", "1", "--filter", "blob:none", "origin", commit),
		exec.Command("git", "checkout", "-q", "FETCH_HEAD", "--", "tlsfuzzer"),
		exec.Command("pip", "install", "-q", "--target", "python", tlslite),
		exec.Command("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "3650", "-subj", "/CN=localhost",
			"-addext", "subjectAltName=DNS:localhost", "-keyout", "rsa.key", "-out", "rsa.pem"),
	} {
		c.Dir = dir
		if out, err := c.CombinedOutput(); err != nil {
			return "", fmt.Errorf("%s: %w\n%s", c, err, out)
		}
	}
	return dir, os.WriteFile(complete, nil, 0o644)
}
