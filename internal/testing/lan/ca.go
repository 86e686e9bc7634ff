package lan

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// CAAddress is the address of host 100, on which the CA runs.
const CAAddress = "10.88.0.100"

const caTimeout = 90 * time.Second // limits the CA's start and each request to it

// CA is pebble, the test CA of Let's Encrypt, with its DNS server.
type CA struct {
	Directory string         // URL of the ACME directory
	File      string         // PEM file with the CA of that URL's server
	Roots     *x509.CertPool // verify the certificates that it issues

	client   *http.Client
	programs []*exec.Cmd

	mu  sync.Mutex
	log bytes.Buffer
}

// StartCA runs pebble on the host with CAAddress. All domains resolve to vip, and certificates are valid for life.
// Both programs are tools in go.mod. The caller closes the CA after an error too.
func StartCA(ctx context.Context, on *l4test.Namespace, dir, vip string, life time.Duration) (*CA, error) {
	c := &CA{Directory: "https://" + CAAddress + ":14000/dir", File: filepath.Join(dir, "ca.pem")}
	pair := certtest.SelfSigned(24*time.Hour, CAAddress)
	settings, err := json.Marshal(map[string]any{"pebble": map[string]any{
		"listenAddress": CAAddress + ":14000", "managementListenAddress": CAAddress + ":15000", "httpPort": 80, "tlsPort": 443,
		"certificate": c.File, "privateKey": filepath.Join(dir, "ca.key"),
		"profiles": map[string]any{"default": map[string]any{"description": "default", "validityPeriod": int(life.Seconds())}},
	}})
	file := filepath.Join(dir, "pebble.json")
	if err := errors.Join(err, pair.Write(dir, "ca"), os.WriteFile(file, settings, 0o600)); err != nil {
		return c, err
	}
	servers := x509.NewCertPool()
	servers.AppendCertsFromPEM(pair.Cert)
	c.client = &http.Client{Timeout: caTimeout,
		Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: servers},
			DialContext: func(_ context.Context, _, address string) (to net.Conn, err error) {
				err = on.Do(func() (err error) { to, err = net.DialTimeout("tcp", address, caTimeout); return err })
				return to, err
			}}}
	err = errors.Join(
		c.run(on, "pebble-challtestsrv", "-defaultIPv4", vip, "-defaultIPv6", "", "-dnsserver", CAAddress+
			":53", "-management", CAAddress+":8055", "-doh", "", "-http01", "", "-https01", "", "-tlsalpn01", ""),
		c.run(on, "pebble", "-config", file, "-dnsserver", CAAddress+":53"))
	if err != nil {
		return c, err
	}
	return c, rig.Until(ctx, caTimeout, c.readRoots)
}

func (c *CA) run(on *l4test.Namespace, program string, arguments ...string) error {
	path, err := toolPath(program)
	if err != nil {
		return fmt.Errorf("build %s: %w", program, err)
	}
	p := on.Command(path, arguments...)
	// Without these, pebble waits at random, rejects requests at random, and skips validations.
	p.Env = append(os.Environ(), "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "PEBBLE_AUTHZREUSE=0")
	p.Stdout, p.Stderr = c, c
	if err := p.Start(); err != nil {
		return err
	}
	c.programs = append(c.programs, p)
	return nil
}

func (c *CA) readRoots() error {
	r, err := c.client.Get("https://" + CAAddress + ":15000/roots/0")
	if err != nil {
		return err
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	c.Roots = x509.NewCertPool()
	if err == nil && !c.Roots.AppendCertsFromPEM(text) {
		return fmt.Errorf("pebble sent no root: %s", text)
	}
	return err
}

// Write collects the output of the programs.
func (c *CA) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.Write(p)
}

// Orders returns the number of orders that the CA has accepted. It rejects one renewal in 256 at first,
// because Pebble cannot find a certificate whose serial number begins with a set bit.
func (c *CA) Orders() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return bytes.Count(c.log.Bytes(), []byte("Added order "))
}

// Close ends the programs.
func (c *CA) Close() {
	for _, p := range c.programs {
		_ = p.Process.Kill() // it may have ended
		_ = p.Wait()
	}
}

// toolPath prefers a program beside this one, because the guest of test/hosts cannot build any.
func toolPath(program string) (string, error) {
	if path, err := exec.LookPath(filepath.Join(filepath.Dir(os.Args[0]), program)); err == nil {
		return path, nil
	}
	path, err := exec.Command("go", "tool", "-n", program).Output()
	return strings.TrimSpace(string(path)), err
}
