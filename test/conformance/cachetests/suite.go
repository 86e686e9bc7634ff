package main

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The versions of the suite and of the only package that it needs to run.
const (
	commit = "b55b8bda3dbb8c927c04e85bd8d496a8caa3e4ba"
	undici = "undici@8.14.1"
)

// install downloads the suite unless the folder has it, and returns its path.
func install(folder, source string) (suite string, err error) {
	if folder, err = filepath.Abs(filepath.Join(folder, commit[:12])); err != nil {
		return "", err
	}
	suite = filepath.Join(folder, "suite")
	complete := filepath.Join(folder, "complete")
	if _, err := os.Stat(complete); err == nil {
		return suite, nil
	}
	if err := os.RemoveAll(folder); err != nil {
		return "", err
	}
	if err := os.MkdirAll(suite, 0o755); err != nil {
		return "", err
	}
	for _, c := range []*exec.Cmd{
		exec.Command("git", "-C", suite, "init", "-q"),
		exec.Command("git", "-C", suite, "fetch", "-q", "--depth", "1", source, commit),
		exec.Command("git", "-C", suite, "checkout", "-q", "FETCH_HEAD"),
		exec.Command("npm", "install", "--prefix", folder, "--ignore-scripts", "--no-audit", "--no-fund", undici),
	} {
		if out, err := c.CombinedOutput(); err != nil {
			return "", fmt.Errorf("%s: %w\n%s", c, err, out)
		}
	}
	return suite, os.WriteFile(complete, nil, 0o644)
}

// serveOrigin starts the suite's server, which sends what each test wants a cache to
// receive.
func serveOrigin(suite string) (addr string, stop func(), err error) {
	addr = rig.FreeAddr()
	_, port, _ := net.SplitHostPort(addr)
	c := exec.Command("node", filepath.Join(suite, "test-engine/server/server.mjs"))
	c.Env = append(os.Environ(), "npm_config_protocol=http", "npm_config_port="+port, "npm_config_pidfile="+
		filepath.Join(filepath.Dir(suite), "pid"))
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var output bytes.Buffer
	c.Stdout, c.Stderr = &output, &output
	if err := c.Start(); err != nil {
		return "", nil, err
	}
	stop = func() {
		c.Process.Kill()
		c.Wait()
	}
	if err := rig.AwaitListener(addr); err != nil {
		stop()
		return "", nil, fmt.Errorf("%w\n%s", err, output.Bytes())
	}
	return addr, stop, nil
}
