package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/quicvarint"

	"github.com/cirque-lb/lb/internal/l7/h3"
)

// This client sends a GET and the end of its stream together, as browsers do. Package http3 of
// quic-go does not, and needs more CPU time than the proxies.

const (
	host     = "bench.example"
	patience = 2 * time.Minute

	dataFrame, headersFrame = 0, 1
	status200               = "\x00\x00\xd9" // a section with this entry of QPACK's static table
)

// browser has the header fields of a request of Chrome.
var browser = [][2]string{
	{"user-agent", "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36"},
	{"accept", "*/*"},
	{"accept-encoding", "gzip, deflate, br, zstd"},
	{"accept-language", "en-US,en;q=0.9"},
	{"cookie", "session=4f1c2a9be07d4c55a1f3e8d27b6c9a10; theme=dark; consent=1"},
	{"referer", "https://bench.example/videos/17"},
	{"sec-fetch-dest", "video"},
	{"sec-fetch-mode", "no-cors"},
	{"sec-fetch-site", "same-origin"},
}

// dial opens a connection with a full handshake. Without a transport, it has its own socket.
func dial(transport *quic.Transport, addr string) (c *quic.Conn, err error) {
	secure := &tls.Config{InsecureSkipVerify: true, ServerName: host, NextProtos: []string{"h3"}}
	config := &quic.Config{HandshakeIdleTimeout: 20 * time.Second, MaxIdleTimeout: patience, KeepAlivePeriod: 25 * time.Second}
	if transport == nil {
		c, err = quic.DialAddr(context.Background(), addr, secure, config)
	} else {
		c, err = transport.Dial(context.Background(), net.UDPAddrFromAddrPort(netip.MustParseAddrPort(addr)), secure, config)
	}
	if err != nil {
		return nil, err
	}
	control, err := c.OpenUniStream()
	if err == nil {
		_, err = control.Write(h3.AppendControl(nil, 1<<16, false))
	}
	return c, err
}

func hangUp(c *quic.Conn) { c.CloseWithError(quic.ApplicationErrorCode(h3.NoError), "") }

// visit sends one request over a new connection.
func visit(addr string) error {
	c, err := dial(nil, addr)
	if err != nil {
		return err
	}
	defer hangUp(c)
	return page.send(c)
}

// request is an encoded head, with the sizes of both bodies.
type request struct {
	head     []byte
	up, down int
}

func newRequest(up, down int) request {
	e := h3.NewEncoder()
	e.Field(":scheme", "https")
	e.Field(":authority", host)
	e.Field(":path", "/"+strconv.Itoa(down))
	method := "GET"
	if up > 0 {
		method = "PUT"
	}
	e.Field(":method", method)
	for _, f := range browser {
		e.Field(f[0], f[1])
	}
	if up == 0 {
		return request{e.AppendSection(nil), up, down}
	}
	e.Field("content-length", strconv.Itoa(up))
	return request{h3.AppendData(e.AppendSection(nil), up), up, down}
}

// send sends the request, and checks the status and the size of the response.
func (r request) send(c *quic.Conn) error {
	s, err := c.OpenStreamSync(c.Context())
	if err != nil {
		return err
	}
	s.SetDeadline(time.Now().Add(patience))
	s.Write(r.head) // the reads report errors
	s.Write(zeros[:r.up])
	s.Close()
	head, size, err := readResponse(quicvarint.NewReader(s))
	if err == nil && (size != r.down || !bytes.HasPrefix(head, []byte(status200))) {
		err = fmt.Errorf("got %d of %d bytes after the head %q", size, r.down, head)
	}
	return err
}

// readResponse returns the encoded head and the size of the body.
func readResponse(in quicvarint.Reader) (head []byte, size int, err error) {
	var others bytes.Buffer
	for {
		kind, err := quicvarint.Read(in)
		if err == io.EOF {
			return others.Bytes(), size, nil
		}
		n, err := quicvarint.Read(in) // it repeats any other error
		if err != nil {
			return nil, 0, err
		}
		out := io.Writer(&others)
		if kind == dataFrame {
			out, size = io.Discard, size+int(n)
		}
		if _, err := io.CopyN(out, in, int64(n)); err != nil {
			return nil, 0, err
		}
	}
}
