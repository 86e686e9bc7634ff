package tlsrecord

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"math/big"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
)

var certificates = sync.OnceValue(func() []tls.Certificate {
	key := must(rsa.GenerateKey(rand.Reader, 2048))
	template := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{"a"}, NotAfter: time.Now().Add(24 * time.Hour)}
	der := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
	return []tls.Certificate{certtest.SelfSigned(24*time.Hour, "a").TLS(), {Certificate: [][]byte{der}, PrivateKey: key}}
})

func configs(version, id uint16) (client, server *tls.Config) {
	// crypto/tls has no setting for the suites of TLS 1.3. Its server selects from this slice, and hashes the original message.
	offerOne := func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		for i := range hello.CipherSuites {
			hello.CipherSuites[i] = id
		}
		return nil, nil
	}
	client = &tls.Config{InsecureSkipVerify: true, MaxVersion: version, CipherSuites: []uint16{id}, DynamicRecordSizingDisabled: true,
		ServerName: "a", CurvePreferences: []tls.CurveID{tls.X25519}, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
	return client, &tls.Config{Certificates: certificates(), DynamicRecordSizingDisabled: true, GetConfigForClient: offerOne}
}

// side is one end of a connection in memory. After the handshake, tls and layer have the same keys, and the test passes
// the bytes.
type side struct {
	net.Conn
	tls      *tls.Conn
	layer    *Layer
	fallback Fallback

	capture       Capture
	from, to      chan []byte // nil after the handshake
	input, output []byte
}

func (s *side) Read(p []byte) (int, error) {
	if len(s.input) == 0 && s.from != nil {
		s.input = <-s.from
	}
	if len(s.input) == 0 {
		return 0, os.ErrDeadlineExceeded // temporary
	}
	n := copy(p, s.input)
	if s.from != nil {
		n = s.capture.Received(p[:n])
	}
	s.input = s.input[n:]
	return n, nil
}

func (s *side) Write(p []byte) (int, error) {
	if s.to == nil {
		s.output = append(s.output, p...)
		return len(p), nil
	}
	s.capture.Sent(p)
	s.to <- append([]byte(nil), p...)
	return len(p), nil
}

func (*side) SetWriteDeadline(time.Time) error { return nil }

// connect performs a handshake. before runs before Take.
func connect(t testing.TB, clientConfig, serverConfig *tls.Config, before func(*Capture)) (client, server *side) {
	up, down := make(chan []byte, 16), make(chan []byte, 16)
	client, server = &side{from: down, to: up}, &side{from: up, to: down}
	client.tls = tls.Client(client, client.capture.Client(clientConfig))
	server.tls = tls.Server(server, server.capture.Server(serverConfig, serverConfig))
	done := make(chan error)
	go func() { defer close(down); done <- server.tls.Handshake() }()
	err := client.tls.Handshake()
	close(up)
	if serverErr := <-done; err != nil || serverErr != nil {
		t.Fatalf("handshake: client: %v; server: %v", err, serverErr)
	}
	for p := range down {
		client.input = append(client.input, p...)
	}
	for _, s := range []*side{client, server} {
		s.from, s.to = nil, nil
		if before != nil {
			before(&s.capture)
		}
		state := s.tls.ConnectionState()
		s.layer, s.fallback = s.capture.Take(state.Version, state.CipherSuite)
	}
	if tickets := client.input; client.layer != nil {
		if _, err := openAll(client.layer, tickets); err != nil {
			t.Fatalf("open the tickets: %v", err)
		}
		client.read(nil)
	}
	return client, server
}

// read returns what crypto/tls makes of p.
func (s *side) read(p []byte) (data []byte, err error) {
	s.input = append(s.input, p...)
	for buffer := make([]byte, MaxPlaintext); err == nil; {
		var n int
		n, err = s.tls.Read(buffer)
		data = append(data, buffer[:n]...)
	}
	if err == os.ErrDeadlineExceeded {
		err = nil
	}
	return data, err
}

// openAll returns what l makes of p.
func openAll(l *Layer, p []byte) (data []byte, err error) {
	for {
		size, err := l.Size(p)
		if size == 0 {
			return data, err
		}
		more, err := l.Open(nil, p[:size])
		if err != nil {
			return data, err
		}
		data, p = append(data, more...), p[size:]
	}
}

// move passes a layer through its encoding.
func move(t testing.TB, l *Layer) *Layer { return attach(t, must(json.Marshal(l.Detach()))) }

func attach(t testing.TB, encoded []byte) *Layer {
	var s State
	if err := json.Unmarshal(encoded, &s); err != nil {
		t.Fatal(err)
	}
	l, err := Attach(&s)
	if err != nil {
		t.Fatal(err)
	}
	return l
}
