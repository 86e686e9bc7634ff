package proxy

import (
	"crypto/tls"
	"io"
	"net"
	"strings"
	"testing"
	"time"
)

// The first messages of PostgreSQL clients.
const (
	pgSSLRequest = "\x00\x00\x00\x08\x04\xd2\x16\x2f"
	pgGSSRequest = "\x00\x00\x00\x08\x04\xd2\x16\x30"
	pgCancel     = "\x00\x00\x00\x10\x04\xd2\x16\x2epid-key-"
	pgStartup    = "\x00\x00\x00\x10\x00\x03\x00\x00user\x00u\x00\x00"
)

// pgExchange sends a message in two pieces, and returns the next n bytes, or fewer at the end of the connection.
func pgExchange(t *testing.T, c net.Conn, message string, n int) string {
	t.Helper()
	for _, piece := range []string{message[:5], message[5:]} {
		if _, err := c.Write([]byte(piece)); err != nil {
			t.Fatal(err)
		}
	}
	reply, err := io.ReadAll(io.LimitReader(c, int64(n)))
	if err != nil {
		t.Fatal(err)
	}
	return string(reply)
}

func pgDial(t *testing.T, address string, requests ...string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(patience))
	for _, request := range requests {
		if got, want := pgExchange(t, c, request, 1), map[string]string{pgSSLRequest: "S", pgGSSRequest: "N"}[request]; got != want {
			t.Fatalf("%q got %q, want %q", request, got, want)
		}
	}
	return c
}

func TestTLSListenersServeEachNegotiationOfPostgreSQL(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	o := startOrigin(t, func(c *peer) { c.send(string(c.body(len(pgStartup)))) })
	l := startLabTLS(t, a, labOptions{}, streamTLS(", alpn: postgresql", "server_names: { a.example: db }", namedPool("db", o.addr)))
	for _, requests := range [][]string{nil, {pgSSLRequest}, {pgGSSRequest, pgSSLRequest}} {
		for _, protocols := range [][]string{nil, {"postgresql"}} {
			c := tls.Client(pgDial(t, l.addr, requests...), &tls.Config{RootCAs: a.Pool(), ServerName: "a.example", NextProtos: protocols})
			if got := pgExchange(t, c, pgStartup, 100); got != pgStartup {
				t.Errorf("after %q with ALPN %v, the backend got %q", requests, protocols, got)
			}
			c.Close()
		}
	}
	for _, message := range []string{pgStartup, pgSSLRequest + "injected", pgGSSRequest} {
		if got := pgExchange(t, pgDial(t, l.addr, pgGSSRequest), message, 100); !strings.Contains(got, "requires TLS") {
			t.Errorf("%q without TLS got %q", message, got)
		}
	}
	pgDial(t, l.addr).Close()
	l.waitForNoClients()
}

func TestCancelRequestsReachEachBackendThatMayHaveTheSession(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	var addresses [4]string
	got := make(chan int, 10)
	for i := range addresses {
		addresses[i] = startOrigin(t, func(c *peer) {
			if string(c.body(len(pgCancel))) == pgCancel {
				got <- i
			}
		}).addr
	}
	two := `  two: { fallback: spare, connections: { connect_timeout: 1m }, backends: ["` +
		addresses[0] + `", "127.0.0.1:1", "` + addresses[1] + "\"] }\n"
	two += namedPool("spare", addresses[3])
	l := startLabTLS(t, a, labOptions{},
		streamTLS(", alpn: postgresql", "pool: two, server_names: { b.example: other, c.example: two }",
			two, namedPool("other", addresses[2])))
	for secure, want := range map[bool][4]int{true: {1, 1, 0, 1}, false: {1, 1, 1, 1}} {
		var c net.Conn
		if secure {
			c = tls.Client(pgDial(t, l.addr, pgSSLRequest), &tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
		} else {
			c = pgDial(t, l.addr)
		}
		if reply := pgExchange(t, c, pgCancel, 1); reply != "" {
			t.Errorf("the client got %q", reply)
		}
		var counts [4]int
		for len(got) > 0 { // the connection has ended after those to the backends
			counts[<-got]++
		}
		if counts != want {
			t.Errorf("over %T, the backends got %v requests, want %v", c, counts, want)
		}
	}
	l.waitForNoClients()
}
