package main

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

type protocol int

const (
	http1 protocol = iota
	http2
	http2Narrow // with a stream window of 64 KiB, which returns as the client reads
	http3
	protocols
)

func (p protocol) String() string {
	return [...]string{"HTTP/1.1", "HTTP/2", "HTTP/2 with a small window", "HTTP/3"}[p]
}

// A link has the connections of one protocol to a node.
type link interface {
	// send also returns the earliest time at which a kill can make the request fail.
	send(*http.Request) (_ *http.Response, exposed time.Time, _ error)
	close()
}

func newLinks(address string) [protocols]link {
	return [...]link{newTCPLink(address, false, 0), newTCPLink(address, true, 0), newTCPLink(address, true, 64<<10),
		&quicLink{address: netip.MustParseAddrPort(address)}}
}

type tcpLink struct{ *http.Transport }

func newTCPLink(address string, h2 bool, window int) tcpLink {
	t := &http.Transport{
		Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: window},
		DisableCompression: true, MaxIdleConnsPerHost: 64, IdleConnTimeout: 5 * time.Second,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}},
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		},
	}
	t.Protocols.SetHTTP1(!h2)
	t.Protocols.SetHTTP2(h2)
	return tcpLink{t}
}

func (l tcpLink) send(r *http.Request) (*http.Response, time.Time, error) {
	began := time.Now()
	res, err := l.RoundTrip(r)
	return res, began, err
}

func (l tcpLink) close() { l.CloseIdleConnections() }

// A quicLink has one current connection. It notices the death of a worker only at the next packet.
type quicLink struct {
	address netip.AddrPort
	mu      sync.Mutex
	conn    *rig.QUICConn
	alive   time.Time // when the last response arrived on conn
}

// goAways bounds the repetitions of a request that lbd has not processed.
const goAways = 5

func (l *quicLink) send(r *http.Request) (res *http.Response, exposed time.Time, err error) {
	for range goAways {
		var conn *rig.QUICConn
		if conn, exposed, err = l.connect(r.Context()); err != nil {
			break
		}
		res, err = conn.RoundTrip(r)
		l.observe(conn, err)
		if !errors.Is(err, rig.ErrGoAway) {
			break
		}
	}
	return res, exposed, err
}

func (l *quicLink) connect(ctx context.Context) (_ *rig.QUICConn, alive time.Time, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn == nil {
		l.alive = time.Now()
		l.conn, err = rig.DialQUIC(ctx, l.address, stallLimit, true)
	}
	return l.conn, l.alive, err
}

// observe replaces the connection after an error. Its other requests get time to end.
func (l *quicLink) observe(conn *rig.QUICConn, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case conn != l.conn:
	case err == nil:
		l.alive = time.Now()
	case !errors.Is(err, context.Canceled) && !errors.Is(err, errLeft):
		l.conn = nil
		time.AfterFunc(patience, conn.Close)
	}
}

func (l *quicLink) close() {
	if l.conn != nil {
		l.conn.Close()
	}
}
