package proxy

import (
	"crypto/tls"
	"testing"

	quicgo "github.com/quic-go/quic-go"
	"golang.org/x/net/http2"
)

func TestListenersLimitTheStreamsOfHTTP2(t *testing.T) {
	t.Parallel()
	const limit = 300
	o := startOrigin(t, func(c *peer) { c.readAll() })
	l := startLab(t, labOptions{}, listening("streams: 300", pool(o.addr)))
	r := l.raw()
	for i := range uint32(limit + 1) {
		r.head(2*i+1, true, request("GET", "/")...)
	}
	r.want("RST 601 REFUSED_STREAM")
	l.await(func() bool { return o.conns.Load() == limit })
}

func TestListenersLimitTheStreamsOfHTTP3(t *testing.T) {
	t.Parallel()
	l := startLabH3(t, labOptions{}, listening("streams: 3", listenerTLS("", "127.0.0.1:1")))
	c, err := quicgo.DialAddr(t.Context(), l.udp, l.tlsConfig(), &quicgo.Config{HandshakeIdleTimeout: patience})
	if err != nil {
		t.Fatal(err)
	}
	defer c.CloseWithError(0, "")
	for i := range 4 {
		if _, err := c.OpenStream(); (err == nil) != (i < 3) {
			t.Errorf("stream %d: %v", i+1, err)
		}
	}
}

func TestListenersCanTurnHTTP2Off(t *testing.T) {
	t.Parallel()
	a, o := newAuthority("ca"), startOrigin(t, respondWith(ok))
	l := startLabTLS(t, a, labOptions{}, listening("http2: false", listenerTLS("", o.addr)))
	p, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example", NextProtos: []string{"h2", "http/1.1"}})
	p.get("/").want(t, "200", "ok")
	p = startLab(t, labOptions{}, listening("http2: false", pool(o.addr))).dial().send(http2.ClientPreface)
	p.wantClosed(t)
}
