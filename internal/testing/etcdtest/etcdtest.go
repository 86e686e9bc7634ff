// Package etcdtest is for tests of watches and transactions, in which a fake would only repeat our assumptions. Start runs a real
// etcd for a test.
//
// That is lbd-store, which every machine can build. The long run prefers the etcd of the host, as an external store of another version.
package etcdtest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// Start runs one member until the test ends, and returns the URL of its gRPC API, without TLS.
func Start(t *testing.T) string {
	t.Helper()
	if useHost() {
		return StartWithGateway(t)
	}
	return "http://" + startStore(t, certtest.New("etcd")).withoutTLS(t)
}

// StartWithGateway is Start with the JSON API, which lbd-store lacks. It skips the test if etcd is not installed.
func StartWithGateway(t *testing.T) string {
	t.Helper()
	return start(t, "http://"+address())
}

// StartTLS is Start with certificates of a CA for the member and its clients.
func StartTLS(t *testing.T, ca *certtest.Authority) string {
	t.Helper()
	if !useHost() {
		return "https://" + startStore(t, ca).address
	}
	dir, at := t.TempDir(), address()
	host, _, _ := strings.Cut(at, ":")
	if err := errors.Join(ca.Issue(time.Hour, "etcd", host).Write(dir, "etcd"), os.WriteFile(dir+"/ca.pem", ca.PEM(), 0o600)); err != nil {
		t.Fatal(err)
	}
	return start(t, "https://"+at, "--cert-file", dir+"/etcd.pem", "--key-file", dir+"/etcd.key", "--trusted-ca-file", dir+"/ca.pem",
		"--client-cert-auth")
}

func useHost() bool {
	_, err := exec.LookPath("etcd")
	return err == nil && testenv.Thorough()
}

// address returns a random loopback address, at which no other program listens. The gateway of etcd connects to
// the configured port, so that cannot be 0.
func address() string {
	return fmt.Sprintf("127.%d.%d.%d:2379", 1+rand.N(254), rand.N(255), 1+rand.N(254))
}

func start(t *testing.T, at string, flags ...string) string {
	t.Helper()
	testenv.NeedPrograms(t, "etcd")
	c := exec.Command("etcd", append(flags, "--data-dir", t.TempDir(), "--listen-client-urls", at, "--advertise-client-urls", at,
		"--listen-peer-urls", "http://127.0.0.1:0")...)
	log, err := c.StderrPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = c.Process.Kill(), c.Wait() })
	lines := bufio.NewScanner(log)
	for lines.Scan() {
		if strings.Contains(lines.Text(), "ready to serve client requests") {
			go func() { _, _ = io.Copy(io.Discard, log) }()
			return at
		}
	}
	t.Fatalf("etcd ended before it served: %v", lines.Err())
	return ""
}
