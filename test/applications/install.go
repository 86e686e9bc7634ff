package main

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

//go:embed programs
var programs embed.FS

const oauth2Proxy = "github.com/oauth2-proxy/oauth2-proxy/v7@v7.15.6"

// tools has the paths of the programs that are not in PATH.
type tools struct {
	work     string // directory with the files of programs, their packages and oauth2-proxy
	postgres string // directory of the server's programs
	psql     string // path to psql 17, the first version that can begin with the TLS handshake
}

// install downloads the missing programs into the user's cache directory.
func install(ctx context.Context) (t tools, err error) {
	const hint = "install Node.js 26, and apt install chromium curl etcd-server postgresql"
	for _, name := range []string{"chromium", "curl", "etcd", "npm"} {
		if _, err := exec.LookPath(name); err != nil {
			return t, fmt.Errorf("%w (%s)", err, hint)
		}
	}
	servers, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(servers) == 0 {
		return t, errors.New("the server of PostgreSQL is missing (" + hint + ")")
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return t, err
	}
	t.postgres, t.work = filepath.Dir(servers[0]), filepath.Join(cache, "cirque-bench", "applications")
	if err := unpack(t.work); err != nil {
		return t, err
	}
	for _, c := range []*exec.Cmd{
		exec.CommandContext(ctx, "npm", "install", "--ignore-scripts", "--no-audit", "--no-fund"),
		exec.CommandContext(ctx, "go", "install", oauth2Proxy),
	} {
		c.Dir, c.Env = t.work, append(os.Environ(), "GOFLAGS=", "GOBIN="+t.work)
		if out, err := c.CombinedOutput(); err != nil {
			return t, fmt.Errorf("%s: %w\n%s", c, err, out)
		}
	}
	t.psql, err = rig.Debian("trixie", "postgresql-client-17", "psql")
	return t, err
}

// unpack writes the files of programs to a directory, and replaces those of an earlier run.
func unpack(dir string) error {
	files, err := programs.ReadDir("programs")
	err = errors.Join(err, os.MkdirAll(dir, 0o755))
	for _, f := range files {
		text, unread := programs.ReadFile("programs/" + f.Name())
		err = errors.Join(err, unread, os.WriteFile(filepath.Join(dir, f.Name()), text, 0o644))
	}
	return err
}
