// Package acmetest lets tests order certificates without a public CA. A test starts pebble, the test CA of Let's
// Encrypt, and configures lbd with its directory URL.
package acmetest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// CA is a running pebble, and pebble-challtestsrv as its DNS server.
type CA struct {
	Directory string // URL of the ACME directory
	File      string // PEM file that clients must trust to connect to the directory
	Log       *Log
	Admin     string // address of the DNS server's API
	Resolver  string // address of the DNS server

	t       testing.TB
	address string
	config  string
	env     []string
	running *exec.Cmd
	client  *http.Client
	manage  string // URL of pebble's own API
}

// Ports holds the ports that pebble connects to when it validates challenges.
type Ports struct {
	HTTP, TLS int
	DNS       string // address of another DNS server; defaults to pebble-challtestsrv
	// More holds extra settings for pebble's configuration file.
	More map[string]any
}

// Start runs a CA until the end of the test. All domains resolve to 127.0.0.1. env holds environment variables for
// pebble, such as PEBBLE_WFE_NONCEREJECT=50. pebble and pebble-challtestsrv are declared as tools in go.mod.
func Start(t testing.TB, ports Ports, env ...string) *CA {
	t.Helper()
	dir := t.TempDir()
	c := &CA{t: t, Log: &Log{}, File: filepath.Join(dir, "ca.pem"), config: filepath.Join(dir, "pebble.json")}
	dns := porttest.Address(t)
	c.address, c.manage, c.Admin = porttest.Address(t), "https://"+porttest.Address(t), porttest.Address(t)
	c.Directory = "https://" + c.address + "/dir"
	pair := certtest.SelfSigned(24*time.Hour, "127.0.0.1")
	if err := pair.Write(dir, "ca"); err != nil {
		t.Fatal(err)
	}
	settings := map[string]any{
		"listenAddress": c.address, "managementListenAddress": c.manage[len("https://"):], "certificate": c.File,
		"privateKey": filepath.Join(dir, "ca.key"),
		"httpPort":   ports.HTTP, "tlsPort": ports.TLS,
		// RSA keys are slow to generate, and pebble generates two at every start. So only the thorough test run uses
		// RSA.
		"keyAlgorithm": testenv.Amount("rsa", "ecdsa"),
	}
	maps.Copy(settings, ports.More)
	text, err := json.Marshal(map[string]any{"pebble": settings})
	if err == nil {
		err = os.WriteFile(c.config, text, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	file, _ := os.ReadFile(c.File)
	roots.AppendCertsFromPEM(file)
	c.client = &http.Client{
		Timeout: 5 * time.Second, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true},
	}
	c.env = append([]string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "PEBBLE_AUTHZREUSE=0"}, env...)
	c.run("pebble-challtestsrv", "-defaultIPv4", "127.0.0.1", "-defaultIPv6", "", "-dnsserver", dns,
		"-doh", "", "-http01", "", "-https01", "", "-tlsalpn01", "", "-management", c.Admin)
	c.until("pebble-challtestsrv", func() bool {
		query, err := net.DialTimeout("tcp", dns, time.Second)
		if err == nil {
			query.Close()
		}
		return err == nil
	})
	c.Resolver = cmp.Or(ports.DNS, dns)
	c.Restart()
	return c
}

// Restart starts pebble, after stopping it if it is running. The new process knows none of the earlier accounts and
// orders.
func (c *CA) Restart() {
	c.t.Helper()
	c.Stop()
	c.running = c.run("pebble", "-config", c.config, "-dnsserver", c.Resolver)
	c.until("pebble", func() bool {
		r, err := c.client.Get(c.Directory)
		if err == nil {
			r.Body.Close()
		}
		return err == nil
	})
}

// until waits until a program responds.
func (c *CA) until(program string, responds func() bool) {
	c.t.Helper()
	if !poll.Until(30*time.Second, 50*time.Millisecond, responds) {
		c.t.Fatalf("%s does not respond:\n%s", program, c.Log)
	}
}

// Stop ends pebble.
func (c *CA) Stop() {
	if c.running != nil {
		_ = c.running.Process.Kill()
		_ = c.running.Wait() // the error only says that the process was killed
		c.running = nil
	}
}

func (c *CA) run(program string, arguments ...string) *exec.Cmd {
	c.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	p := exec.CommandContext(ctx, testenv.Tool(c.t, program), arguments...)
	p.Env = append(os.Environ(), c.env...)
	p.Stdout, p.Stderr = c.Log, c.Log
	if err := p.Start(); err != nil {
		cancel()
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { cancel(); _ = p.Wait() }) // the error only says that the process was killed
	return p
}

// Roots returns the root certificates needed to verify the certificates that pebble issues.
func (c *CA) Roots() *x509.CertPool {
	c.t.Helper()
	r, err := c.client.Get(c.manage + "/roots/0")
	if err != nil {
		c.t.Fatal(err)
	}
	defer r.Body.Close()
	text, _ := io.ReadAll(r.Body)
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		c.t.Fatalf("pebble sent no root: %s", text)
	}
	return roots
}

// DNS calls the API of the DNS server, such as set-default-ipv4.
func (c *CA) DNS(call string, body any) {
	c.t.Helper()
	text, err := json.Marshal(body)
	if err != nil {
		c.t.Fatal(err)
	}
	r, err := c.client.Post("http://"+c.Admin+"/"+call, "application/json", bytes.NewReader(text))
	if err != nil {
		c.t.Fatal(err)
	}
	defer r.Body.Close()
	if answer, _ := io.ReadAll(r.Body); r.StatusCode != 200 {
		c.t.Fatalf("%s: %s %s", call, r.Status, answer)
	}
}

// Log collects the output of both programs.
type Log struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// Count returns how often a text occurs in the output.
func (l *Log) Count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return bytes.Count(l.text.Bytes(), []byte(text))
}

// Suggest sets the renewal window that the CA suggests for a certificate (RFC 9773).
func (c *CA) Suggest(certificate string, start, end time.Time) {
	c.t.Helper()
	info, err := json.Marshal(map[string]any{"suggestedWindow": map[string]any{"start": start, "end": end}})
	if err != nil {
		c.t.Fatal(err)
	}
	block, _ := pem.Decode([]byte(certificate))
	text, err := json.Marshal(map[string]string{"certificate": string(pem.EncodeToMemory(block)), "ariResponse": string(info)})
	if err != nil {
		c.t.Fatal(err)
	}
	r, err := c.client.Post(c.manage+"/set-renewal-info/", "application/json", bytes.NewReader(text))
	if err != nil {
		c.t.Fatal(err)
	}
	defer r.Body.Close()
	if answer, _ := io.ReadAll(r.Body); r.StatusCode != 200 {
		c.t.Fatalf("set the renewal time: %s %s", r.Status, answer)
	}
}
