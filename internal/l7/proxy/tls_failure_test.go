package proxy

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// listedFailures includes the repetitions, which share one entry.
func listedFailures(l *lab) (n int) {
	for _, r := range l.proxy.FailedRequests() {
		n += int(r.Count)
	}
	return n
}

func TestAClientOfOpenSSLThatDistrustsTheCAIsReportedAsSuch(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	testenv.NeedPrograms(t, "curl")
	for _, settings := range []string{"", "workers: { record_layer: false }\n"} {
		l := startLabTLS(t, newAuthority("ca"), labOptions{}, settings+listenerTLS("", closedPort(t)))
		for version := range versions {
			exec.Command("curl", "--noproxy", "*", "--max-time", "20", "--tls-max", version, "--connect-to", "::"+
				l.addr, "https://a.example/").Run()
		}
		l.await(func() bool { return listedFailures(l) == len(versions) })
		for _, r := range l.proxy.FailedRequests() {
			if r.Handshake != "unknown_ca" || r.Host != "a.example" || !strings.Contains(r.Error, "does not trust the CA") {
				t.Errorf("%q: got %+v", settings, r)
			}
		}
	}
}

func TestEachCauseOfAFailedHandshakeHasItsReason(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS(", strict_sni: true", closedPort(t)))
	for reason, c := range map[string]*tls.Config{
		"distrusted":  {ServerName: "a.example"},
		"server_name": {ServerName: "b.example"},
		"version":     {ServerName: "a.example", MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS10},
		"cipher":      {ServerName: "a.example", MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_RSA_WITH_AES_128_CBC_SHA}},
		"alpn":        {ServerName: "a.example", NextProtos: []string{"imap"}},
	} {
		if tls.Client(l.dial().Conn, c).Handshake() == nil {
			t.Fatalf("%s: the handshake succeeds", reason)
		}
		l.await(func() bool {
			return slices.ContainsFunc(l.proxy.FailedRequests(), func(r stats.FailedRequest) bool {
				return r.Handshake == reason && r.Host == c.ServerName
			})
		})
		if got := handshakeFailures(l); got[reason] != 1 {
			t.Errorf("%s: the metric has %v", reason, got)
		}
	}
}

func TestAFloodOfFailedHandshakesHidesNoOtherFailure(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	l := startLabTLS(t, newAuthority("ca"), labOptions{log: slog.New(slog.NewTextHandler(log, nil))}, listenerTLS("", closedPort(t)))
	failures := 0
	fail := func(host int, speak func(net.Conn)) {
		c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(host))}}).Dial("tcp", l.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		speak(c)
		newPeer(t, c).readAll() // the proxy closes the connection after its records
		failures++
	}
	distrust := func(c net.Conn) { tls.Client(c, &tls.Config{ServerName: "a.example"}).Handshake() }
	garble := func(c net.Conn) { fmt.Fprint(c, "GET / HTTP/1.1\r\n\r\n") }
	lines := func() []string {
		text, _ := os.ReadFile(log.Name())
		return slices.DeleteFunc(strings.Split(string(text), "\n"), func(line string) bool {
			return !strings.Contains(line, "TLS handshake failed")
		})
	}

	fail(2, distrust)
	fail(3, garble)
	for range 100 {
		fail(2, garble)
	}
	fail(4, distrust)
	var others []string
	for _, r := range l.proxy.FailedRequests() {
		if kind := r.Client.Addr().String() + " " + r.Handshake; kind != "127.0.0.2 not_tls" {
			others = append(others, kind)
		}
	}
	slices.Sort(others)
	if fmt.Sprint(others) != "[127.0.0.2 distrusted 127.0.0.3 not_tls 127.0.0.4 distrusted]" {
		t.Errorf("besides the flood, the list has %v", others)
	}
	got := lines()
	if len(got) != 4 || !strings.Contains(got[3], "client=127.0.0.4:") ||
		!strings.Contains(got[3], "server_name=a.example reason=distrusted") ||
		!strings.HasSuffix(got[3], fmt.Sprint("omitted=", failures-4)) {
		t.Errorf("the log has\n%s", strings.Join(got, "\n"))
	}

	for host := range 2 * server.MaxLoggedFailures {
		fail(10+host, garble)
	}
	if n := len(lines()); n != server.MaxLoggedFailures {
		t.Errorf("the log has %d lines", n)
	}
}
