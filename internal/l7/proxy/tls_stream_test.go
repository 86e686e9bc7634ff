package proxy

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/proxyproto"
)

// streamTLS returns the configuration of a listener that terminates TLS for any protocol. more is
// added to its tls mapping, and keys to the listener.
func streamTLS(more, keys string, pools ...string) string {
	return `listeners: { web: { bind: "127.0.0.1:1", protocol: tls, tls: { certificates: [{ cert: a.pem, key: a.key }]` +
		more + ` }, ` + keys + ` } }
pools:
` + strings.Join(pools, "")
}

// namedPool returns the configuration of a pool with a backend.
func namedPool(name, address string) string {
	return "  " + name + `: { backends: ["` + address + "\"] }\n"
}

func TestTLSListenersForwardDecryptedStreams(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	big := strings.Repeat("0123456789abcdef", 100_000)
	o := startOrigin(t, func(c *peer) {
		c.send("220 welcome\n") // the server begins, as in SMTP
		if got := c.readAll(); got != big {
			t.Errorf("the backend got %q", shorten(got))
		}
		c.send(big)
	})
	l := startLabTLS(t, a, labOptions{}, streamTLS("", "pool: app", namedPool("app", o.addr)))
	for name, version := range versions {
		t.Run(name, func(t *testing.T) {
			p, c := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example", MaxVersion: version})
			if got := p.line(); got != "220 welcome" {
				t.Fatalf("got %q", got)
			}
			p.send(big)
			c.CloseWrite()
			if got := p.readAll(); got != big {
				t.Errorf("got %q", shorten(got))
			}
		})
	}
	l.waitForNoClients()
}

func TestTLSListenersSelectPoolsByServerName(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	var pools []string
	for _, name := range []string{"imap", "db", "other"} {
		o := startOrigin(t, func(c *peer) { c.send(name + "\n") })
		pools = append(pools, namedPool(name, o.addr))
	}
	names := `server_names: { Imap.example: imap, "*.db.example": db }`
	l := startLabTLS(t, a, labOptions{}, streamTLS("", names+", pool: other", pools...))
	answer := func(name string) string {
		p, _ := l.dialTLS(&tls.Config{InsecureSkipVerify: true, ServerName: name})
		return p.line()
	}
	for name, want := range map[string]string{
		"imap.example": "imap", "IMAP.example": "imap", "one.db.example": "db", "a.b.db.example": "db",
		"db.example": "other", "x.imap.example": "other", "": "other",
	} {
		if got := answer(name); got != want {
			t.Errorf("%q: got %s, want %s", name, got, want)
		}
	}
	l.configure(streamTLS("", names, pools...))
	if got := answer("other.example"); got != "" {
		t.Errorf("without a default pool: got %q, want the end of the connection", got)
	}
	if got := answer("imap.example"); got != "imap" {
		t.Errorf("without a default pool: got %q, want imap", got)
	}
}

func TestTLSListenersNegotiateTheirApplicationProtocols(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	o := startOrigin(t, func(c *peer) { c.send("hello\n") })
	l := startLabTLS(t, a, labOptions{}, streamTLS(", alpn: imap", "pool: app", namedPool("app", o.addr)))
	p, c := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example", NextProtos: []string{"imap"}})
	if got := p.line(); got != "hello" || c.ConnectionState().NegotiatedProtocol != "imap" {
		t.Errorf("got %q with protocol %q", got, c.ConnectionState().NegotiatedProtocol)
	}
	raw, err := net.Dial("tcp", l.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	raw.SetDeadline(time.Now().Add(patience))
	err = tls.Client(raw, &tls.Config{RootCAs: a.Pool(), ServerName: "a.example", NextProtos: []string{"h2"}}).Handshake()
	if err == nil || !strings.Contains(err.Error(), "no application protocol") {
		t.Errorf("a client with another protocol got %v", err)
	}
}

// proxyFields reads a PROXY header of version 2 and returns the fields behind its addresses. Those of
// the TLS session begin with its five bytes of flags.
func (p *peer) proxyFields() map[byte]string {
	head := p.body(proxyproto.ProxyV2Prefix)
	rest := p.body(int(head[14])<<8 | int(head[15]))
	fields := map[byte]string{}
	for b := rest[12:]; len(b) >= 3; { // behind two IPv4 addresses and ports
		end := 3 + int(b[1])<<8 + int(b[2])
		fields[b[0]], b = b[3:end], b[end:]
	}
	return fields
}

func TestBackendsGetTheTLSSessionInPROXYHeaders(t *testing.T) {
	t.Parallel()
	a, clients := newAuthority("ca"), newAuthority("clients")
	got := make(chan map[byte]string, 1)
	o := startOrigin(t, func(c *peer) {
		got <- c.proxyFields()
		c.send(c.line())
	})
	files := map[string][]byte{"ca.pem": clients.PEM()}
	l := startLabTLS(t, a, labOptions{files: files}, sendProxyHeaders(streamTLS(", alpn: imap", "pool: app", namedPool("app", o.addr))))
	config := &tls.Config{RootCAs: a.Pool(), ServerName: "a.example", NextProtos: []string{"imap"}, MaxVersion: tls.VersionTLS12}
	exchange := func(want map[byte]string) {
		t.Helper()
		p, _ := l.dialTLS(config)
		if answer := p.send("hello\n").line(); answer != "hello" {
			t.Errorf("got %q behind the header", answer)
		}
		if diff := cmp.Diff(want, <-got); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
	}
	exchange(map[byte]string{0x01: "imap", 0x02: "a.example", 0x20: "\x01\x00\x00\x00\x01" + "\x21\x00\x07TLSv1.2"})
	l.configure(sendProxyHeaders(streamTLS(", client_ca: ca.pem", "pool: app", namedPool("app", o.addr))))
	config.MaxVersion, config.NextProtos, config.Certificates = tls.VersionTLS13, nil, []tls.Certificate{clients.pair("me")}
	exchange(map[byte]string{0x02: "a.example", 0x20: "\x07\x00\x00\x00\x00" + "\x21\x00\x07TLSv1.3" + "\x22\x00\x02me"})
}

// Partial data must not look complete, and a client that closes without close_notify after the
// server has ended its stream is no error.
func TestTLSListenersReportTruncation(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	ends := make(chan string, 1)
	o := startOrigin(t, func(c *peer) {
		if c.line() == "bye" {
			return
		}
		ends <- c.readAll()
	})
	l := startLabTLS(t, a, labOptions{}, streamTLS("", "pool: app", namedPool("app", o.addr)))
	l.letTimeFlow() // the proxy polls until its output is acknowledged
	log := l.startLog()
	connect := func() (*peer, net.Conn) {
		raw, err := net.Dial("tcp", l.addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { raw.Close() })
		c := tls.Client(raw, &tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
		return &peer{t: t, Conn: c, r: bufio.NewReader(c)}, raw
	}
	p, raw := connect()
	p.send("begin\nhalf of it")
	raw.Close()
	if got := <-ends; !strings.HasSuffix(got, "<reset>") {
		t.Errorf("the backend got %q", got)
	}
	if line := <-log.lines; line["reason"] != string(lb.ClientAbort) {
		t.Errorf("logged %v", line)
	}
	p, raw = connect()
	p.send("bye\n")
	if _, err := p.r.ReadByte(); err != io.EOF {
		t.Errorf("got %v, want the end of the stream", err)
	}
	raw.Close()
	if line := <-log.lines; line["reason"] != nil {
		t.Errorf("logged %v", line)
	}
}
