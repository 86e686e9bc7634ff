package proxy

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/stats"
)

func clientWithSuites(suites ...uint16) *tls.Config {
	return &tls.Config{InsecureSkipVerify: true, ServerName: "a.example", MaxVersion: tls.VersionTLS12, CipherSuites: suites}
}

func TestListenersAcceptCBCOnlyIfTheyAllowIt(t *testing.T) {
	t.Parallel()
	aead := []string{"AES_128_GCM_SHA256", "AES_256_GCM_SHA384", "CHACHA20_POLY1305_SHA256"}
	for keys, want := range map[string][]string{"": aead, ", allow_cbc: true": append([]string{"AES_128_CBC_SHA", "AES_256_CBC_SHA"}, aead...)} {
		l := startLabTLS(t, newAuthority("ca"), labOptions{}, listenerTLS(keys, closedPort(t)))
		var got []string
		for _, s := range append(tls.CipherSuites(), tls.InsecureCipherSuites()...) {
			if tls.Client(l.dial().Conn, clientWithSuites(s.ID)).Handshake() == nil {
				got = append(got, strings.TrimPrefix(s.Name, "TLS_ECDHE_ECDSA_WITH_"))
			}
		}
		if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
			t.Errorf("%q: the listener accepts %v, want %v", keys, got, want)
		}
	}
}

func TestTheLogNamesAllowCBCOnlyIfItWouldHelp(t *testing.T) {
	t.Parallel()
	for i, c := range []struct {
		offered []uint16 // to a listener with an ECDSA key
		helps   bool
	}{
		{[]uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA}, true},
		{[]uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256}, true},
		{[]uint16{tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA}, false},
		{[]uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256}, false},
	} {
		log, err := os.Create(filepath.Join(t.TempDir(), fmt.Sprint(i)))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { log.Close() })
		l := startLabTLS(t, newAuthority("ca"), labOptions{log: slog.New(slog.NewTextHandler(log, nil))}, listenerTLS("", closedPort(t)))
		client := l.dial()
		if err := tls.Client(client.Conn, clientWithSuites(c.offered...)).Handshake(); err == nil ||
			!strings.Contains(err.Error(), "handshake failure") {
			t.Fatalf("%x: got %v", c.offered, err)
		}
		client.readAll() // the proxy logs before it closes the connection
		text, _ := os.ReadFile(log.Name())
		if !strings.Contains(string(text), "reason=cipher") || strings.Contains(string(text), "tls.allow_cbc: true") != c.helps {
			t.Errorf("%x: the log has %s", c.offered, text)
		}
	}
}

func TestAReloadWithoutAllowCBCEndsItsConnectionsAndSessions(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLabTLS(t, newAuthority("ca"), labOptions{}, listenerTLS("", o.addr))
	modern, _ := l.dialTLS(clientWithSuites(tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256))
	l.configure(listenerTLS(", allow_cbc: true", o.addr))
	settings := clientWithSuites(tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA)
	settings.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	l.dialTLS(settings)
	old, c := l.dialTLS(settings)
	old.get("/").want(t, "200", "ok")
	if !c.ConnectionState().DidResume {
		t.Fatal("the session is not resumed")
	}

	l.configure(listenerTLS("", o.addr))
	old.wantClosed(t)
	modern.get("/").want(t, "200", "ok")
	if tls.Client(l.dial().Conn, settings).Handshake() == nil {
		t.Fatal("a session with CBC is still resumed")
	}
	l.await(func() bool {
		return slices.ContainsFunc(l.proxy.FailedRequests(), func(r stats.FailedRequest) bool { return strings.Contains(r.Error, "allow_cbc") })
	})
}
