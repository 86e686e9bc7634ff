package daemon

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/health"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestAProbeComesFromThePoolsBind(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	from := make(chan string, 1)
	go func() { // ends with the listener
		if c, err := ln.Accept(); err == nil {
			from <- c.RemoteAddr().(*net.TCPAddr).IP.String()
			c.Close()
		}
	}()
	if c := firstProbe(t, "bind: 127.0.0.2, check: { tcp: true, send: x, rise: 1, fall: 1 }", ln.Addr()); c.To != terms.Up {
		t.Fatal(c.Detail)
	}
	if got := <-from; got != "127.0.0.2" {
		t.Errorf("the probe came from %s", got)
	}
}

func TestABackendThatSpeaksOnlyHTTP2IsUp(t *testing.T) {
	t.Parallel()
	b := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	b.Config.Protocols = new(http.Protocols)
	b.Config.Protocols.SetUnencryptedHTTP2(true)
	b.Start()
	defer b.Close()
	for _, protocol := range []config.PoolProtocol{config.HTTP2, config.GRPC} {
		pool := fmt.Sprintf("protocol: %s, check: { http: /, rise: 1, fall: 1 }", protocol)
		if c := firstProbe(t, pool, b.Listener.Addr()); c.To != terms.Up {
			t.Errorf("in a pool of protocol %s it is %s: %s", protocol, c.To, c.Detail)
		}
	}
}

// Go's server cannot renegotiate. OpenSSL's does when it reads an r on its standard input.
func TestABackendThatRenegotiatesTLSIsUp(t *testing.T) {
	t.Parallel()
	testenv.NeedPrograms(t, "openssl")
	dir := t.TempDir()
	if err := certtest.SelfSigned(time.Hour, "app.test").Write(dir, "app"); err != nil {
		t.Fatal(err)
	}
	address := porttest.Address(t)
	server := exec.CommandContext(t.Context(), "openssl", "s_server", "-tls1_2", "-msg", "-accept", address,
		"-cert", dir+"/app.pem", "-key", dir+"/app.key")
	input, _ := server.StdinPipe()
	output, _ := server.StdoutPipe()
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Wait() })
	lines := bufio.NewScanner(output)
	await := func(parts ...string) {
		for lines.Scan() && slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(lines.Text(), part) }) {
		}
	}
	await("ACCEPT")
	go func() {
		await("GET / ")
		io.WriteString(input, "r\n")
		await(">>>", "Finished")
		io.WriteString(input, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
		io.Copy(io.Discard, output)
	}()
	backend := net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address))
	const pool = "tls: { insecure: true }, check: { http: /, interval: 30s, timeout: 30s, rise: 1, fall: 1 }"
	if c := firstProbe(t, pool, backend); c.To != terms.Up {
		t.Error(c.Detail)
	}
}

// firstProbe returns the first result of the monitor for a backend, with the targets of the
// node.
func firstProbe(t *testing.T, pool string, backend net.Addr) health.Change {
	t.Helper()
	cfg, err := config.Parse(fmt.Appendf(nil, "pools: { app: { %s, backends: [%q] } }", pool, backend), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	changes := make(chan health.Change, 1)
	m := monitor{health.New(health.Options{Changed: func(c health.Change) { changes <- c }}),
		&supervisorAdapter{applied: node.Update{Config: cfg}}, slog.New(slog.DiscardHandler)}
	m.Update(plan.Targets(cfg, nil), nil)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- m.Run(ctx) }()
	c := <-changes
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	return c
}
