package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	quichttp "github.com/quic-go/quic-go/http3"
)

// visitors are the clients of one round.
type visitors struct {
	load
	addr  string
	site  *site
	next  *atomic.Int64
	bytes atomic.Int64 // of the bodies, as they were sent

	opening    sync.Mutex
	transports [8]http.RoundTripper // the connections that streams share

	mu      sync.Mutex
	closers map[io.Closer]bool
}

func (v *visitors) open(i int) (session, error) {
	switch v.client {
	case http2, http3, resting:
		return v.openStreams(i), nil
	case grpc:
		return v.openCall(i)
	}
	c := &connection{visitors: v, reader: bufio.NewReaderSize(nil, 16<<10), source: i}
	if err := c.dial(); err != nil {
		return session{}, err
	}
	message := bytes.Repeat([]byte{byte(i)}, v.size)
	switch v.client {
	case echoes:
		return session{echo(c.Conn, c.reader, message), c}, nil
	case webSocket: // a masked frame, which the origin returns as it is
		_, _, err := c.ask(nil)
		frame := slices.Concat([]byte{0x82, 0xfe, byte(v.size >> 8), byte(v.size), 1, 2, 3, 4}, message)
		return session{echo(c.Conn, c.reader, frame), c}, err
	case events:
		_, response, err := c.ask(nil)
		if err != nil {
			return session{}, err
		}
		return session{echo(io.Discard, response.Body, []byte(event)), c}, nil
	}
	check := v.newChecker()
	return session{func() error {
		n, response, err := c.ask(message)
		if err == nil {
			err = check(n, response)
		}
		if err == nil && response.Close && !v.fresh {
			c.Close()
			err = c.dial()
		}
		return err
	}, c}, nil
}

// A connection carries one operation at a time.
type connection struct {
	net.Conn
	visitors *visitors
	reader   *bufio.Reader
	source   int // selects one of 1 000 addresses
}

func (c *connection) dial() (err error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 9, byte(c.source/250%4), byte(1+c.source%250))}}
	if c.Conn, err = dialer.Dial("tcp", c.visitors.addr); err != nil {
		return err
	}
	if c.visitors.tls {
		c.Conn = tls.Client(c.Conn, c.visitors.site.clientTLS())
	}
	c.reader.Reset(c.Conn)
	c.visitors.track(c.Conn, true)
	return nil
}

func (c *connection) Close() error {
	c.visitors.track(c.Conn, false)
	return c.Conn.Close()
}

// ask sends the next request, and reads the head of its response.
func (c *connection) ask(body []byte) (n int64, response *http.Response, err error) {
	n = c.visitors.next.Add(1)
	if _, err := (&net.Buffers{[]byte(c.visitors.request(n)), body}).WriteTo(c.Conn); err != nil {
		return 0, nil, err
	}
	response, err = http.ReadResponse(c.reader, nil)
	return n, response, err
}

// echo returns an operation that writes a message and expects it back.
func echo(w io.Writer, r io.Reader, message []byte) func() error {
	got := make([]byte, len(message))
	return func() error {
		if _, err := w.Write(message); err != nil {
			return err
		}
		if _, err := io.ReadFull(r, got); err != nil || bytes.Equal(got, message) {
			return err
		}
		return errors.New("a message has changed")
	}
}

func (v *visitors) openStreams(i int) session {
	transport, check := v.transport(i), v.newChecker()
	return session{func() error {
		n := v.next.Add(1)
		request, err := http.ReadRequest(bufio.NewReader(strings.NewReader(v.request(n))))
		if err != nil {
			return err
		}
		request.URL.Scheme, request.URL.Host, request.RequestURI = "https", v.addr, ""
		response, err := transport.RoundTrip(request)
		if err != nil {
			return err
		}
		return check(n, response)
	}, http.NoBody}
}

func (v *visitors) openCall(i int) (session, error) {
	message := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(v.size)), bytes.Repeat([]byte{byte(i)}, v.size)...)
	body, w := io.Pipe()
	request, err := http.NewRequest(http.MethodPost, "http://"+v.addr+"/shop.Cart/Watch", io.MultiReader(bytes.NewReader(message), body))
	if err != nil {
		return session{}, err
	}
	request.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
	response, err := v.transport(i).RoundTrip(request)
	if err != nil {
		return session{}, err
	}
	v.track(w, true)
	return session{echo(w, response.Body, message), w}, echo(io.Discard, response.Body, message)()
}

func (v *visitors) transport(i int) http.RoundTripper {
	v.opening.Lock()
	defer v.opening.Unlock()
	shared := &v.transports[i%len(v.transports)]
	if *shared != nil {
		return *shared
	}
	if v.client == http3 {
		t := &quichttp.Transport{TLSClientConfig: v.site.clientTLS()}
		v.track(t, true)
		*shared = t
		return t
	}
	t := &http.Transport{TLSClientConfig: v.site.clientTLS(), Protocols: new(http.Protocols), MaxConnsPerHost: 1}
	t.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err == nil {
			v.track(c, true)
		}
		return c, err
	}
	t.Protocols.SetHTTP2(true)
	t.Protocols.SetUnencryptedHTTP2(true)
	*shared = t
	return t
}

// track notes whether close has to close c.
func (v *visitors) track(c io.Closer, open bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.closers == nil {
		v.closers = map[io.Closer]bool{}
	}
	if v.closers[c] = true; !open {
		delete(v.closers, c)
	}
}

func (v *visitors) close() {
	v.mu.Lock()
	defer v.mu.Unlock()
	for c := range v.closers {
		c.Close()
	}
}

// newChecker returns a function that reads the response to request number n, and compares it with the load's expectations.
func (v *visitors) newChecker() func(n int64, response *http.Response) error {
	var sent, plain bytes.Buffer
	var decoders decoders
	want := v.site.bodies[cmp.Or(v.body, "small")]
	return func(n int64, response *http.Response) error {
		defer response.Body.Close()
		sent.Reset()
		plain.Reset()
		if _, err := sent.ReadFrom(response.Body); err != nil {
			return err
		}
		v.bytes.Add(int64(sent.Len()))
		switch status := response.StatusCode; {
		case v.status == nil && status != http.StatusOK, v.status != nil && !slices.Contains(v.status, status):
			return fmt.Errorf("unexpected status %d: %.200s", status, &sent)
		case v.has != "" && response.Header.Get(v.has) == "":
			return fmt.Errorf("the response lacks %s", v.has)
		case v.any || status != http.StatusOK:
			return nil
		}
		r, err := decoders.open(response.Header.Get("Content-Encoding"), &sent)
		if err == nil {
			_, err = plain.ReadFrom(r)
		}
		if err == nil && !bytes.Equal(plain.Bytes(), want[n%int64(len(want))]) {
			err = errors.New("the body has changed")
		}
		return err
	}
}

// decoders are reused, so that the clients keep up with the proxies.
type decoders struct {
	gzip   gzip.Reader
	brotli *brotli.Reader
	zstd   *zstd.Decoder
}

func (d *decoders) open(encoding string, r io.Reader) (_ io.Reader, err error) {
	switch encoding {
	case "gzip":
		return &d.gzip, d.gzip.Reset(r)
	case "br":
		if d.brotli == nil {
			d.brotli = brotli.NewReader(nil)
		}
		return d.brotli, d.brotli.Reset(r)
	case "zstd":
		if d.zstd == nil {
			if d.zstd, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1)); err != nil {
				return nil, err
			}
		}
		return d.zstd, d.zstd.Reset(r)
	}
	return r, nil
}
