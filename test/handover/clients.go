package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// path ends with the name of the row, by which the origin finds the holder. It is a valid method of gRPC.
func (h *holder) path() string { return fmt.Sprintf("/%s/%s", h.route, h.name) }

func (h *holder) addr() string {
	_, port, _ := net.SplitHostPort(h.e.site.listeners[h.listener])
	return net.JoinHostPort(serverName, port)
}

func (h *holder) url() string {
	if h.listener == "http" {
		return "http://" + h.addr() + h.path()
	}
	return "https://" + h.addr() + h.path()
}

func (h *holder) tlsConfig() *tls.Config {
	c := &tls.Config{RootCAs: h.e.site.authority.Pool(), ServerName: serverName}
	if h.identified {
		c.Certificates = []tls.Certificate{h.e.site.client.TLS()}
	}
	return c
}

// goHTTP is the client of net/http with a major version of HTTP.
func goHTTP(version int) client {
	return func(h *holder, in io.Reader, out io.Writer) error {
		t := &http.Transport{TLSClientConfig: h.tlsConfig(), ForceAttemptHTTP2: version == 2, DisableKeepAlives: h.reconnects}
		if version == 1 && h.verb == verbRequests {
			t.DialContext = dialAlternating
		}
		defer t.CloseIdleConnections()
		do := func(method string, body io.Reader) error {
			r, err := http.NewRequestWithContext(h.ctx, method, h.url(), body)
			if err != nil {
				return err
			}
			r.Header.Set("Origin", pageOrigin)
			res, err := t.RoundTrip(r)
			if err != nil {
				return err
			}
			defer res.Body.Close()
			if err := h.checkHead(res, version); err != nil {
				return err
			}
			_, err = io.Copy(out, res.Body)
			return err
		}
		switch h.verb {
		case verbRequests:
			return eachLine(in, func(line []byte) error { return do(http.MethodPost, bytes.NewReader(line)) })
		case verbUpload:
			return do(http.MethodPut, io.NopCloser(in))
		}
		return do(http.MethodGet, nil)
	}
}

// An alternatingConn holds back the data that it has read until a Write in progress has returned. Go's transport closes
// a healthy HTTP/1 connection if its Write returns over 50 ms after the response has ended. On a busy host that happens
// now and then, and the origin would blame the proxy for the reconnect.
type alternatingConn struct {
	net.Conn
	writing sync.Mutex
}

func dialAlternating(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return &alternatingConn{Conn: c}, nil
}

func (c *alternatingConn) Write(b []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	return c.Conn.Write(b)
}

func (c *alternatingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.writing.Lock()
	defer c.writing.Unlock()
	return n, err
}

// checkHead also requires the fields of the filters, which a head that follows a move must still get.
func (h *holder) checkHead(res *http.Response, version int) error {
	if res.StatusCode != http.StatusOK || res.ProtoMajor != version {
		return fmt.Errorf("the response is %s %s", res.Proto, res.Status)
	}
	if h.route != "filtered" || h.e.proxy != "lbd" {
		return nil
	}
	for _, name := range []string{"X-Edge", "X-Request-Id", "Access-Control-Allow-Origin"} {
		if res.Header.Get(name) == "" {
			return fmt.Errorf("the response lacks %s: %v", name, res.Header)
		}
	}
	return nil
}

// goResumed is a TLS client whose connection resumes a session.
func goResumed(version uint16) client {
	return func(h *holder, in io.Reader, out io.Writer) error {
		config := h.tlsConfig()
		config.MaxVersion, config.ClientSessionCache = version, tls.NewLRUClientSessionCache(1)
		first, err := tls.Dial("tcp", h.addr(), config)
		if err != nil {
			return err
		}
		first.SetDeadline(time.Now().Add(h.e.patience))
		io.WriteString(first, "ticket\n")
		io.Copy(io.Discard, first) // the origin closes; the ticket arrives before
		first.Close()
		c, err := tls.Dial("tcp", h.addr(), config)
		if err != nil {
			return err
		}
		defer c.Close()
		if !c.ConnectionState().DidResume {
			return errors.New("the session was not resumed")
		}
		return relay(c, in, out)
	}
}

// relay copies in both directions until one ends.
func relay(c io.ReadWriter, in io.Reader, out io.Writer) error {
	ended := make(chan error, 2)
	go func() { _, err := io.Copy(c, in); ended <- err }()
	go func() { _, err := io.Copy(out, c); ended <- err }()
	return <-ended
}

func goGRPC(h *holder, in io.Reader, out io.Writer) error {
	c, err := grpc.NewClient("passthrough:///"+h.addr(), grpc.WithTransportCredentials(credentials.NewTLS(h.tlsConfig())),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})))
	if err != nil {
		return err
	}
	defer c.Close()
	if h.verb == verbRequests {
		return eachLine(in, func(line []byte) error {
			var reply []byte
			err := c.Invoke(h.ctx, h.path(), &line, &reply)
			out.Write(reply)
			return err
		})
	}
	s, err := c.NewStream(h.ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, h.path())
	if err != nil {
		return err
	}
	go func() {
		eachLine(in, func(line []byte) error { return s.SendMsg(&line) }) // RecvMsg reports the errors
		s.CloseSend()
	}()
	for {
		var reply []byte
		if err := s.RecvMsg(&reply); err != nil {
			return withoutEOF(err)
		}
		out.Write(reply)
	}
}

// rawCodec sends a *[]byte as it is.
type rawCodec struct{}

func (rawCodec) Name() string                  { return "proto" }
func (rawCodec) Marshal(v any) ([]byte, error) { return *v.(*[]byte), nil }

func (rawCodec) Unmarshal(data []byte, v any) error {
	*v.(*[]byte) = bytes.Clone(data)
	return nil
}

func eachLine(in io.Reader, send func([]byte) error) error {
	for lines := bufio.NewReader(in); ; {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return withoutEOF(err)
		}
		if err := send(line); err != nil {
			return err
		}
	}
}

func withoutEOF(err error) error {
	if err == io.EOF {
		return nil
	}
	return err
}
