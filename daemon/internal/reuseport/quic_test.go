package reuseport

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/cirque-lb/lb/internal/quicid"
	"github.com/cirque-lb/lb/internal/testing/quictest"
)

// ids lets quic-go use the IDs of one socket.
type ids quicid.Target

func (i ids) GenerateConnectionID() (quic.ConnectionID, error) {
	id := key.New(quicid.Target(i))
	return quic.ConnectionIDFromBytes(id[:]), nil
}

func (ids) ConnectionIDLen() int { return quicid.Len }

var resetKey = quic.StatelessResetKey{1}

// serve runs an echo server on another socket of the address. It begins its answers with its
// name. Closing the socket ends it without a word to its clients, like a crash.
func serve(t *testing.T, g *Group, address, name string, config *tls.Config) (*net.UDPConn, uint16) {
	t.Helper()
	u, number := listen(t, g, address)
	transport := &quic.Transport{Conn: u, ConnectionIDGenerator: ids{node, number}, StatelessResetKey: &resetKey}
	t.Cleanup(func() { transport.Close() })
	l, err := transport.Listen(config, &quic.Config{MaxIdleTimeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		for {
			c, err := l.Accept(context.Background())
			if err != nil {
				return
			}
			go echo(c, name)
		}
	}()
	return u, number
}

func echo(c *quic.Conn, name string) {
	for {
		s, err := c.AcceptStream(context.Background())
		if err != nil {
			return
		}
		text, err := io.ReadAll(s)
		if err != nil {
			return
		}
		fmt.Fprintf(s, "%s: %s", name, text)
		s.Close()
	}
}

func certificate(t *testing.T) *tls.Config {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}, NextProtos: []string{"echo"}}
}

// client is an open connection.
type client struct {
	socket *quictest.Socket
	conn   *quic.Conn
	server string // the name that the first answer had
}

func connect(t *testing.T, to net.Addr) (*client, error) {
	socket, err := quictest.Listen()
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { socket.Close() })
	c := &client{socket: socket}
	transport := &quic.Transport{Conn: c.socket}
	t.Cleanup(func() { transport.Close() })
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	c.conn, err = transport.Dial(ctx, to, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"echo"}},
		&quic.Config{MaxIdleTimeout: time.Minute})
	if err != nil {
		return nil, fmt.Errorf("handshake: %w", err)
	}
	c.server, err = c.ask("first")
	return c, err
}

// ask returns the name of the server that answers.
func (c *client) ask(text string) (server string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	s, err := c.conn.OpenStreamSync(ctx)
	if err != nil {
		return "", err
	}
	_ = s.SetDeadline(time.Now().Add(30 * time.Second))
	if _, err := s.Write([]byte(text)); err != nil {
		return "", err
	}
	s.Close()
	answer, err := io.ReadAll(s)
	name, rest, ok := bytes.Cut(answer, []byte(": "))
	if err != nil || !ok || string(rest) != text {
		return "", fmt.Errorf("the answer %q, %w", answer, err)
	}
	return string(name), nil
}

// The clients of the old servers change their ports before and after new servers start.
func TestConnectionsStayAtTheirServer(t *testing.T) {
	t.Parallel()
	g := open(t)
	config := certificate(t)
	setLive := func(numbers ...uint16) {
		if err := g.SetLive(numbers); err != nil {
			t.Fatal(err)
		}
	}
	old, first := serve(t, g, "127.0.0.1:0", "old 0", config)
	address := old.LocalAddr()
	older, second := serve(t, g, address.String(), "old 1", config)
	setLive(first, second)
	clients := connectAll(t, address, "old 0", "old 1")
	moveAll(t, clients)

	var fresh []uint16
	for i := range 3 {
		_, number := serve(t, g, address.String(), fmt.Sprint("new ", i), config)
		fresh = append(fresh, number)
	}
	moveAll(t, clients)
	setLive(fresh...)
	later := connectAll(t, address, "new 0", "new 1", "new 2")
	moveAll(t, append(clients, later...))

	old.Close()
	older.Close()
	moveAll(t, append(later, connectAll(t, address, "new 0", "new 1", "new 2")...))
}

// connectAll opens connections until every server has one.
func connectAll(t *testing.T, to net.Addr, servers ...string) []*client {
	t.Helper()
	var all []*client
	seen := map[string]bool{}
	for len(all) < 10 || len(seen) < len(servers) && len(all) < 50 {
		c, err := connect(t, to)
		if err != nil {
			t.Fatal(err)
		}
		seen[c.server] = true
		all = append(all, c)
	}
	for _, name := range servers {
		if !seen[name] {
			t.Errorf("no new connection of %d reached %s", len(all), name)
		}
	}
	if len(seen) > len(servers) {
		t.Errorf("new connections reached %v, want only %v", seen, servers)
	}
	return all
}

// moveAll changes the port of every client, and requires an answer of the same server.
func moveAll(t *testing.T, clients []*client) {
	t.Helper()
	var all sync.WaitGroup
	for i, c := range clients {
		all.Go(func() {
			if err := c.socket.Move(); err != nil {
				t.Error(err)
			}
			if server, err := c.ask("next"); err != nil || server != c.server {
				t.Errorf("client %d of %s got an answer of %q after its port changed: %v", i, c.server, server, err)
			}
		})
	}
	all.Wait()
}

// A server that crashes leaves no state, but its packets reach another one, which can prove
// that the connection is gone.
func TestClientsOfAClosedSocketGetAReset(t *testing.T) {
	t.Parallel()
	g := open(t)
	config := certificate(t)
	u, crashed := serve(t, g, "127.0.0.1:0", "crashed", config)
	if err := g.SetLive([]uint16{crashed}); err != nil {
		t.Fatal(err)
	}
	c, err := connect(t, u.LocalAddr())
	if err != nil {
		t.Fatal(err)
	}
	_, other := serve(t, g, u.LocalAddr().String(), "other", config)
	if err := g.SetLive([]uint16{crashed, other}); err != nil {
		t.Fatal(err)
	}
	u.Close()                                   // without a word to the client
	_, err = c.ask(strings.Repeat("next ", 20)) // a reset must be shorter than the packet that it answers
	var gone *quic.StatelessResetError
	if !errors.As(err, &gone) {
		t.Errorf("the client got %v, want a stateless reset", err)
	}
}
