// Package flows has the clients with which suites find out which connections an event costs.
//
// A Client describes a kind of TCP connection or UDP flow. A Group runs many of them, and reports each one that failed. It never
// judges a loss, because only the suite knows which ones its events explain. A suite with a script of its own uses a Flow directly.
package flows

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
)

// A Client describes flows. Their backend is l4test's ServeEcho or, if Host is set, ServeOrigin.
type Client struct {
	From        *l4test.Namespace // nil means the namespace of this process
	Network     string            // "tcp" (the default) or "udp"
	To          netip.AddrPort
	Bind        func() netip.AddrPort // selects the local address of each flow; by default the kernel does
	TLS         *tls.Config
	NoKeepAlive bool // TCP sends no probes, which would refresh the timers of the nodes

	WebSocket string // the URL of a WebSocket whose backend is EchoWebSocket, or ""

	Host   string        // the Host field of HTTP requests
	Size   int           // bytes per echo; 8 by default
	Repeat time.Duration // see l4test.Echo; by default, a lost datagram ends its flow

	Timeout        time.Duration // limits each exchange; 10 s by default
	ConnectTimeout time.Duration // Timeout by default

	// Only a Group uses these fields.
	Delay         time.Duration    // Keep waits this long before the first flow
	Pause, Jitter time.Duration    // between exchanges, a flow waits for Pause and a random part of Jitter
	Done          func(*Flow) bool // decides after each reply whether the client closes the flow; by default it never does
}

func (c Client) timeout() time.Duration { return cmp.Or(c.Timeout, 10*time.Second) }

// A Flow is one TCP connection or UDP flow. Its Source is the address that the backend sees, so behind a proxy or NAT it identifies
// the node. Source and Server are unknown until the first reply, and Conn is nil if the connection was never established.
type Flow struct {
	l4test.Echo
	Client  Client
	Opened  time.Time // when dialing began
	Asked   time.Time // when the last exchange began
	Heard   time.Time // when the last successful exchange began
	Replies int

	in       *bufio.Reader
	isClosed bool // the server has announced that it closes the connection
}

// Dial opens a flow. It returns a Flow after an error too, for reports.
func (c Client) Dial(ctx context.Context) (*Flow, error) {
	c.Network = cmp.Or(c.Network, "tcp")
	f := &Flow{Client: c, Opened: time.Now(), Echo: l4test.Echo{Repeat: c.Repeat}}
	d := net.Dialer{Timeout: cmp.Or(c.ConnectTimeout, c.timeout())}
	if c.NoKeepAlive {
		d.KeepAlive = -1
	}
	if c.Bind != nil && c.Network == "udp" {
		d.LocalAddr = net.UDPAddrFromAddrPort(c.Bind())
	} else if c.Bind != nil {
		d.LocalAddr = net.TCPAddrFromAddrPort(c.Bind())
	}
	err := c.From.Do(func() (err error) {
		f.Conn, err = d.DialContext(ctx, c.Network, c.To.String())
		return err
	})
	if err == nil && c.TLS != nil {
		f.Conn = tls.Client(f.Conn, c.TLS)
	}
	if err == nil && c.WebSocket != "" {
		err = f.openWebSocket()
	}
	f.in = bufio.NewReader(f)
	return f, err
}

// Try opens a flow, makes one exchange, and closes it.
func (c Client) Try() (*Flow, error) {
	f, err := c.Dial(context.Background())
	if err != nil {
		return f, err
	}
	defer f.Close()
	return f, f.Exchange()
}

// Exchange sends one message or HTTP request, and verifies the reply.
func (f *Flow) Exchange() error {
	if f.Client.Host == "" {
		return f.ask(func() error { return f.Echo.Exchange(cmp.Or(f.Client.Size, 8), f.Client.timeout()) })
	}
	res, err := f.Get("/", false)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return err
	}
	source, err := netip.ParseAddrPort(string(body))
	if err != nil {
		return fmt.Errorf("the response %.100q is not from the origin", body)
	}
	f.Source, f.isClosed = source, res.Close
	return nil
}

// Get sends an HTTP request, and reads the head of the response. Any status but 200 is an error.
func (f *Flow) Get(path string, isLast bool) (res *http.Response, err error) {
	head := "GET " + path + " HTTP/1.1\r\nHost: " + f.Client.Host + "\r\n"
	if isLast {
		head += "Connection: close\r\n"
	}
	err = f.ask(func() (err error) {
		f.SetDeadline(time.Now().Add(f.Client.timeout()))
		if _, err := io.WriteString(f, head+"\r\n"); err != nil {
			return err
		}
		res, err = http.ReadResponse(f.in, nil)
		if err == nil && res.StatusCode != http.StatusOK {
			return fmt.Errorf("status %d", res.StatusCode)
		}
		return err
	})
	return res, err
}

func (f *Flow) ask(exchange func() error) error {
	f.Asked = time.Now()
	if err := exchange(); err != nil {
		return err
	}
	f.Heard = f.Asked
	f.Replies++
	return nil
}

// Idle waits, and returns an error as soon as the server closes the flow (io.EOF), resets it, or sends something.
func (f *Flow) Idle(d time.Duration) error {
	f.SetReadDeadline(time.Now().Add(d))
	b, err := f.in.Peek(1)
	for err == nil && f.Repeat > 0 { // a repeated datagram may get a second reply
		f.in.Reset(f)
		b, err = f.in.Peek(1)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	return cmp.Or(err, fmt.Errorf("%q arrived without a request", b))
}

// ServeOrigin starts the backend for HTTP flows, which responds with the address of its peer. The caller closes it.
func ServeOrigin(on *l4test.Namespace, addresses ...string) (*http.Server, error) {
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.RemoteAddr) })}
	for _, address := range addresses {
		if err := Serve(on, address, server); err != nil {
			return nil, errors.Join(err, server.Close())
		}
	}
	return server, nil
}

// Serve runs a server on a host until the caller closes that server.
func Serve(on *l4test.Namespace, address string, server *http.Server) error {
	return on.Do(func() error {
		l, err := net.Listen("tcp", address)
		if err == nil {
			go server.Serve(l)
		}
		return err
	})
}
