package etcdtest

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// store is a running lbd-store.
type store struct {
	address string
	client  tls.Dialer
}

// startStore returns when the member serves the clients of a CA.
func startStore(t *testing.T, ca *certtest.Authority) *store {
	t.Helper()
	dir, identity := t.TempDir(), ca.Issue(time.Hour, "etcd", "etcd", "127.0.0.1")
	if err := errors.Join(identity.Write(dir, "etcd"), os.WriteFile(dir+"/ca.pem", ca.PEM(), 0o600)); err != nil {
		t.Fatal(err)
	}
	s := &store{address: porttest.Address(t)}
	s.client.Config = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{identity.TLS()}, NextProtos: []string{"h2"}}
	file := func(f *os.File, err error) *os.File {
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		return f
	}
	c := exec.Command(testenv.Binary(t, "lbd-store"), "-mode", "create", "-store", "etcd", "-name", "test",
		"-client", s.address, "-peer", porttest.Address(t))
	c.Stderr = t.Output()
	c.ExtraFiles = []*os.File{ // the descriptors that cmd/lbd-store lists
		file(os.Open(c.Path)), file(os.Open(t.TempDir())), file(os.Open(dir + "/etcd.both")), file(os.Open(dir + "/ca.pem")),
		file(os.Create(dir + "/lock")),
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = c.Process.Kill(), c.Wait() })

	// etcd completes no handshake before it has a leader.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var conn net.Conn
	var err error
	if !poll.Until(time.Minute, 20*time.Millisecond, func() bool {
		conn, err = s.client.DialContext(ctx, "tcp", s.address)
		return err == nil
	}) {
		t.Fatalf("lbd-store does not serve: %v", err)
	}
	conn.Close()
	return s
}

// withoutTLS returns the address of a relay that adds TLS and the client certificate.
func (s *store) withoutTLS(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go s.relay(c)
		}
	}()
	return l.Addr().String()
}

// relay ends with the client or the member.
func (s *store) relay(client net.Conn) {
	defer client.Close()
	member, err := s.client.Dial("tcp", s.address)
	if err != nil {
		return
	}
	go func() {
		defer member.Close()
		_, _ = io.Copy(member, client)
	}()
	_, _ = io.Copy(client, member)
}
