package proxy

import (
	"crypto/tls"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// passingThrough returns document, whose listener forwards these names without decryption to the
// pool "vpn".
func passingThrough(document, names, backend string) string {
	return strings.Replace(strings.Replace(document, "protocol: https,", "protocol: https, passthrough: { "+names+" },", 1),
		"pools:\n", "pools:\n"+namedPool("vpn", backend), 1)
}

// serveTLSName sends the name of the certificate on each connection.
func serveTLSName(t *testing.T, a authority, name string) *origin {
	return startOriginTLS(t, &tls.Config{Certificates: []tls.Certificate{a.pair(name, name)}}, func(c *peer, _ *tls.Conn) {
		c.send(name + "\n")
		c.line()
	})
}

func TestPassthroughForwardsConnectionsByServerName(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	vpn, web := serveTLSName(t, a, "vpn.example"), startOrigin(t, respondWith(ok))
	l := startLabTLS(t, a, labOptions{}, passingThrough(listenerTLS("", web.addr), `vpn.example: vpn, "*.corp.example": vpn`, vpn.addr))
	for _, name := range []string{"vpn.example", "VPN.example", "a.corp.example"} {
		p, c := l.dialTLS(&tls.Config{InsecureSkipVerify: true, ServerName: name})
		if subject := c.ConnectionState().PeerCertificates[0].Subject.CommonName; subject != "vpn.example" || p.line() != "vpn.example" {
			t.Errorf("%s: got the certificate of %s", name, subject)
		}
	}
	p, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
	p.get("/").want(t, "200", "ok")
	p.send("GET / HTTP/1.1\r\nHost: vpn.example\r\n\r\n").response().want(t, "421", "421 Misdirected Request: misdirected\n")
	p, _ = l.dialTLS(&tls.Config{InsecureSkipVerify: true})
	p.get("/").want(t, "200", "ok")
}

// A ClientHello with post-quantum keys arrives in several segments, and a client may divide it
// into several records.
func TestPassthroughReadsClientHellosInPieces(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	a := newAuthority("ca")
	vpn, web := serveTLSName(t, a, "vpn.example"), startOrigin(t, respondWith(ok))
	l := startLabTLS(t, a, labOptions{}, passingThrough(listenerTLS("", web.addr), `vpn.example: vpn`, vpn.addr))
	for _, name := range []string{"vpn.example", "a.example"} {
		for _, size := range []int{1, 7, 700} {
			raw, err := net.Dial("tcp", l.addr)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { raw.Close() })
			raw.SetDeadline(time.Now().Add(patience))
			c := tls.Client(&pieces{Conn: raw, lab: l, size: size}, &tls.Config{RootCAs: a.Pool(), ServerName: name})
			if err := c.Handshake(); err != nil {
				t.Errorf("%s in pieces of %d bytes: %v", name, size, err)
			}
		}
	}
}

// pieces sends the first write, the ClientHello, in records of size bytes. The loop receives them one by
// one if there are few.
type pieces struct {
	net.Conn
	lab  *lab
	size int
	sent bool
}

func (p *pieces) Write(b []byte) (int, error) {
	if p.sent {
		return p.Conn.Write(b)
	}
	p.sent = true
	for _, record := range inRecords(b, p.size) {
		if _, err := p.Conn.Write(record); err != nil {
			return 0, err
		}
		if p.size > 1 {
			p.lab.finishTurn()
		}
	}
	return len(b), nil
}

// inRecords divides a handshake message in one record into records of size bytes.
func inRecords(b []byte, size int) (all [][]byte) {
	for message := b[certs.RecordHeader:]; len(message) > 0; {
		n := min(size, len(message))
		all = append(all, append([]byte{certs.RecordHandshake, 3, 1, byte(n >> 8), byte(n)}, message[:n]...))
		message = message[n:]
	}
	return all
}

func TestListenersWithoutCertificatesDecryptNothing(t *testing.T) {
	a := newAuthority("ca")
	vpn, rest := serveTLSName(t, a, "vpn.example"), serveTLSName(t, a, "rest.example")
	document := func(more string) string {
		return `listeners: { web: { bind: "127.0.0.1:1", protocol: tls, passthrough: { vpn.example: vpn }` + more + " } }\npools:\n" +
			namedPool("vpn", vpn.addr) + namedPool("rest", rest.addr)
	}
	l := startLab(t, labOptions{}, document(", pool: rest"))
	for name, want := range map[string]string{"vpn.example": "vpn.example", "other.example": "rest.example", "": "rest.example"} {
		p, _ := l.dialTLS(&tls.Config{InsecureSkipVerify: true, ServerName: name})
		if got := p.line(); got != want {
			t.Errorf("%q: got %s, want %s", name, got, want)
		}
		p.Close()
	}
	l.configure(document(""))
	raw, err := net.Dial("tcp", l.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	raw.SetDeadline(time.Now().Add(patience))
	if err := tls.Client(raw, &tls.Config{ServerName: "other.example"}).Handshake(); err == nil ||
		!strings.Contains(err.Error(), "unrecognized name") {
		t.Errorf("without a pool: got %v", err)
	}
	l.dial().send("GET / HTTP/1.1\r\n\r\n").wantClosed(t)
	l.dial().send("\x16\x03\x01\x40\x00" + strings.Repeat("x", 17<<10)).wantClosed(t)
	l.dial().send("\x16\x03").Close()
	l.await(func() bool { return handshakeFailures(l)["client_abort"] == 1 })
	partial := l.dial().send("\x16\x03")
	l.expire(server.HandshakeTimeout, partial)
	partial.wantClosed(t)
	if got := handshakeFailures(l); got["protocol"] != 2 || got[string(lb.ClientTimeout)] != 1 {
		t.Errorf("counted %v", got)
	}
	l.waitForNoClients()
}

func TestListenersWithoutCertificatesSendOtherProtocolsToTheirPool(t *testing.T) {
	t.Parallel()
	rest := startOrigin(t, func(c *peer) {
		c.send("hello\n")
		c.send(c.line() + "\n")
	})
	l := startLab(t, labOptions{},
		`listeners: { web: { bind: "127.0.0.1:1", protocol: tls, passthrough: { vpn.example: vpn }, pool: rest } }`+"\npools:\n"+
			namedPool("vpn", closedPort(t))+namedPool("rest", rest.addr))
	for _, pieces := range [][2]string{{"SSH-2.0-", "test"}, {"\x16", "begins like TLS"}} {
		c := l.dial().send(pieces[0])
		l.finishTurn()
		c.send(pieces[1] + "\n")
		if got, want := c.line()+" "+c.line(), "hello "+pieces[0]+pieces[1]; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	silent, partial := l.dial(), l.dial().send("\x16\x03")
	l.finishTurn()
	l.expire(server.HandshakeTimeout, silent, partial)
	if got := silent.line(); got != "hello" {
		t.Errorf("a client that waits for the server got %q", got)
	}
	partial.wantClosed(t)
	if got := handshakeFailures(l); len(got) != 1 || got[string(lb.ClientTimeout)] != 1 {
		t.Errorf("counted %v", got)
	}
}

// An upgrade moves the connections that the proxy decrypts, and those that it passes through.
func TestUpgradesMoveConnectionsWithPassthrough(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	echo := func(c *peer) {
		for line := c.line(); line != ""; line = c.line() {
			c.send(line + "\n")
		}
	}
	vpn := startOriginTLS(t, &tls.Config{Certificates: []tls.Certificate{a.pair("vpn", "vpn.example")}},
		func(c *peer, _ *tls.Conn) { echo(c) })
	plain := startOrigin(t, echo)
	document := streamTLS("", "passthrough: { vpn.example: vpn }, pool: app", namedPool("app", plain.addr), namedPool("vpn", vpn.addr))
	from, to := startLabTLS(t, a, labOptions{}, document), startLabTLS(t, a, labOptions{}, document)
	var clients []*peer
	check := func(when, line string) {
		t.Helper()
		for i, c := range clients {
			if got := c.send(line + "\n").line(); got != line {
				t.Errorf("%s: client %d got %q", when, i, got)
			}
		}
	}
	for _, name := range []string{"vpn.example", "a.example"} {
		c, _ := from.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: name})
		clients = append(clients, c)
	}
	check("before", "one")
	handOver(t, from, to)
	to.await(func() bool { return to.active() == 2 })
	from.await(func() bool { return from.active() == 0 })
	check("after", "two")
}
