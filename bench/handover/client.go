package main

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A conn is a connection without a goroutine or a buffer of its own.
type conn struct {
	net.Conn
	path   string
	stream uint32 // the next one of HTTP/2; 0: HTTP/1
}

// browserFields are sent with each request, because HTTP/2 keeps them in its table.
var browserFields = [][2]string{
	{"user-agent", "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36"},
	{"accept", "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8"},
	{"accept-encoding", "gzip, deflate, br, zstd"},
	{"accept-language", "en-US,en;q=0.9"},
	{"sec-fetch-mode", "navigate"},
	{"cookie", "session=0123456789abcdef0123456789abcdef"},
}

// open makes n connections with one request each. After an error, some are nil.
func (k kind) open(addr, path string, n int) ([]*conn, error) {
	conns := make([]*conn, n)
	var next atomic.Int64
	return conns, rig.Repeat(2, func() bool { return next.Load() < int64(n) }, func(int) (err error) {
		if i := int(next.Add(1)) - 1; i < n {
			conns[i], err = k.dial(addr, path)
		}
		return err
	})
}

// sources counts connections. They come from many addresses, because one has too few ports.
var sources atomic.Uint32

func (k kind) dial(addr, path string) (*conn, error) {
	config := &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13}
	if k.http2 {
		config.NextProtos = []string{"h2"}
	}
	d := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 1, 0, byte(1+sources.Add(1)%250))}, KeepAlive: -1, Timeout: time.Minute}
	raw, err := d.Dial("tcp", addr)
	if err != nil {
		return nil, err
	}
	c := &conn{Conn: raw, path: path}
	if !k.plain {
		c.Conn = tls.Client(raw, config)
	}
	c.SetDeadline(time.Now().Add(time.Minute)) // the first write includes the handshake
	if k.http2 {
		c.stream = 1
		io.WriteString(c, http2.ClientPreface)
		http2.NewFramer(c, nil).WriteSettings()
	}
	return c, c.request(k.upload)
}

func (c *conn) request(upload int) error {
	c.SetDeadline(time.Now().Add(time.Minute))
	if c.stream > 0 {
		return c.requestHTTP2()
	}
	text := fmt.Appendf(nil, "GET %s HTTP/1.1\r\n", c.path)
	if upload > 0 {
		text = fmt.Appendf(nil, "POST %s HTTP/1.1\r\ncontent-length: %d\r\n", c.path, upload)
	}
	for _, f := range browserFields {
		text = fmt.Appendf(text, "%s: %s\r\n", f[0], f[1])
	}
	if _, err := c.Write(append(append(text, "host: lab.example\r\n\r\n"...), make([]byte, upload)...)); err != nil {
		return err
	}
	res, err := http.ReadResponse(bufio.NewReaderSize(c, 512), nil)
	if err != nil {
		return err
	}
	if body, err := io.ReadAll(res.Body); string(body) != "ok" {
		return fmt.Errorf("the response is %s with %.40q (%v)", res.Status, body, err)
	}
	return nil
}

func (c *conn) requestHTTP2() error {
	var block bytes.Buffer
	encoder, frames := hpack.NewEncoder(&block), http2.NewFramer(c, c)
	pseudo := [][2]string{{":method", "GET"}, {":scheme", "https"}, {":authority", "lab.example"}, {":path", c.path}}
	for _, f := range append(pseudo, browserFields...) {
		encoder.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]})
	}
	err := frames.WriteHeaders(http2.HeadersFrameParam{StreamID: c.stream, BlockFragment: block.Bytes(), EndStream: true, EndHeaders: true})
	c.stream += 2
	for body := ""; err == nil; {
		var frame http2.Frame
		frame, err = frames.ReadFrame()
		switch f := frame.(type) {
		case *http2.SettingsFrame:
			if !f.IsAck() {
				err = frames.WriteSettingsAck()
			}
		case *http2.GoAwayFrame, *http2.RSTStreamFrame:
			return fmt.Errorf("received %v", f)
		case *http2.DataFrame:
			body += string(f.Data())
			if f.StreamEnded() && body == "ok" {
				return nil
			}
		}
	}
	return err
}

// countLost returns the number of connections on which a request fails.
func countLost(all []*conn) (lost int) {
	for _, c := range all {
		if c.request(0) != nil {
			lost++
		}
	}
	return lost
}

func closeAll(all []*conn) {
	for _, c := range all {
		if c != nil {
			c.Close()
		}
	}
}
