package certs

import (
	"crypto/tls"
	"io"
	"net"
	"strings"
	"testing"
)

// helloOf returns the ClientHello of a client.
func helloOf(config *tls.Config) []byte {
	near, far := net.Pipe()
	go tls.Client(near, config).Handshake()
	b := make([]byte, MaxHello)
	n, _ := far.Read(b)
	far.Close()
	return b[:n]
}

// FuzzClientHello compares the server name with that of crypto/tls, which must accept the message.
func FuzzClientHello(f *testing.F) {
	for _, name := range []string{"", "vpn.example", strings.Repeat("a.", 100) + "example"} {
		for _, version := range versions {
			b := helloOf(&tls.Config{InsecureSkipVerify: true, ServerName: name, MaxVersion: version, NextProtos: []string{"h2"}})
			if got, err := HelloServerName(b); got != name || err != nil {
				f.Errorf("got %q and %v, want %q", got, err, name)
			}
			for _, short := range []int{0, 1, 5, 6, 9, len(b) - 1} {
				if _, err := HelloServerName(b[:short]); err != ErrShortHello {
					f.Errorf("%d bytes: got %v", short, err)
				}
			}
			f.Add(b)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		name, err := HelloServerName(b)
		near, far := net.Pipe()
		go io.Copy(io.Discard, far) // alerts
		go func() { far.Write(b); far.Close() }()
		var want *string
		tls.Server(near, &tls.Config{GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
			want = &h.ServerName
			return nil, errNoHello
		}}).Handshake()
		near.Close()
		if want != nil && err != ErrLongHello && (err != nil || name != *want) {
			t.Errorf("got %q and %v, want %q", name, err, *want)
		}
	})
}

var versions = map[string]uint16{"1.2": tls.VersionTLS12, "1.3": tls.VersionTLS13}
