// Command h2spec runs the HTTP/2 conformance tests of h2spec, strict ones included, against
// lbd: without TLS, on a port that also serves HTTP/1, and with TLS.
//
//	make e2e SUITE=h2spec
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

func main() {

	flag.Parse()
	rig.EndOnInterrupt()
	if err := run(flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "h2spec:", err)
		os.Exit(1)
	}
}

func run(sections []string) error {
	p, secureAddr, err := start()
	if err != nil {
		return err
	}
	defer p.Stop()
	plain, err := test(p.Addr, sections)
	if err != nil {
		return err
	}
	secure, err := test(secureAddr, append([]string{"--tls", "--insecure"}, sections...))
	if err != nil {
		return err
	}
	fmt.Printf("clear text: %v\nTLS: %v\n", plain, secure)
	if !plain.all() || !secure.all() {
		return errors.New("not all passed")
	}
	return nil
}

type result struct{ of, passed, skipped, failed int }

func (r result) all() bool      { return r.of > 0 && r.passed == r.of }
func (r result) String() string { return fmt.Sprintf("%d of %d", r.passed, r.of) }

// test runs h2spec and parses its last line.
func test(addr string, more []string) (r result, err error) {
	host, port, _ := net.SplitHostPort(addr)
	c := exec.Command("go", append([]string{"tool", "h2spec", "--strict", "--host", host, "--port", port}, more...)...)
	var said bytes.Buffer
	c.Stdout, c.Stderr = io.MultiWriter(os.Stdout, &said), os.Stderr
	failed := c.Run()
	lines := strings.Split(strings.TrimSpace(said.String()), "\n")
	if _, err := fmt.Sscanf(lines[len(lines)-1], "%d tests, %d passed, %d skipped, %d failed",
		&r.of, &r.passed, &r.skipped, &r.failed); err != nil {
		return r, fmt.Errorf("run h2spec: %w", errors.Join(failed, err))
	}
	return r, nil
}

// start runs lbd in front of an origin, with a TLS listener at the returned port.
func start() (p *rig.Running, secure string, err error) {
	origin, err := rig.HTTPOrigin(&http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		io.WriteString(w, "a body that is long enough for windows to matter\n")
	})})
	if err != nil {
		return nil, "", err
	}

	lbd := rig.LBD(`
listeners:
  web: { bind: "127.0.0.1:{port}" }
  tls: { bind: "{secure}", protocol: https, tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] } }
routes: [ { pool: app } ]
pools: { app: { backends: ["{origin}"] } }
`)
	secure = rig.FreeAddr()
	p, err = lbd.Start(origin.Addr, "{secure}", secure)
	return p, secure, err
}
