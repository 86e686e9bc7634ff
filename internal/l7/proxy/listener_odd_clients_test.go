package proxy

import (
	"crypto/tls"
	"testing"
)

func TestTLSClientsMayOfferOldProtocols(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", startOrigin(t, respondWith(ok)).addr))
	for _, c := range []struct {
		name    string
		offered []string
		chosen  string
	}{
		{"none", nil, ""},
		{"curl --http1.0", []string{"http/1.0"}, "http/1.0"},
		{"the newest that both speak", []string{"http/1.0", "http/1.1", "spdy/3.1"}, "http/1.1"},
		{"reserved values beside it (RFC 8701)", []string{"\x0a\x0a", "http/1.1"}, "http/1.1"},
	} {
		p, conn := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example", NextProtos: c.offered})
		p.get("/").want(t, "200", "ok")
		if got := conn.ConnectionState().NegotiatedProtocol; got != c.chosen {
			t.Errorf("%s: got %q, want %q", c.name, got, c.chosen)
		}
	}
	for _, other := range []string{"ftp", "h3", "acme-tls/1"} { // RFC 7301 section 3.2; nginx rejects them, HAProxy does not
		if conn, err := tls.Dial("tcp", l.addr,
			&tls.Config{RootCAs: a.Pool(), ServerName: "a.example", NextProtos: []string{other}}); err == nil {
			conn.Close()
			t.Errorf("a client that speaks only %s is served", other)
		}
	}
}
