package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"golang.org/x/net/websocket"
)

// The kinds of connections that chat as tunnels do. None of them is opened again after a failure.
const (
	webSocket = "websocket"
	natTCP    = "nat-tcp"
	natUDP    = "nat-udp"
)

// natOf returns the address of the NAT services.
func natOf(a netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(a.Addr(), a.Port()+2) }

// framed is a WebSocket with the address of its TCP connection.
type framed struct {
	*websocket.Conn
	local net.Addr
}

func (f framed) LocalAddr() net.Addr { return f.local }

func (l *load) runWebSocket(ctx context.Context) {
	pause(ctx, rand.N(2*beat))
	f := l.dial(ctx, webSocket, 0, l.target)
	if f == nil {
		return
	}
	f.SetDeadline(time.Now().Add(time.Duration(l.answer.Load())))
	var ws *websocket.Conn
	config, err := websocket.NewConfig("ws://lab.example/echo", "http://lab.example")
	if err == nil {
		ws, err = websocket.NewClient(config, f.Conn)
	}
	if err != nil {
		l.fail(f, "response", err)
		return
	}
	l.mu.Lock()
	f.Conn, f.in = framed{ws, f.LocalAddr()}, bufio.NewReader(ws)
	l.mu.Unlock()
	l.chat(ctx, f)
}

func (l *load) runNAT(ctx context.Context, kind string) {
	pause(ctx, rand.N(2*beat))
	f := l.dial(ctx, kind, 0, natOf(l.target))
	if f == nil {
		return
	}
	if kind == natUDP {
		r := &repeating{Conn: f.Conn, load: l}
		l.mu.Lock()
		f.Conn, f.in = r, bufio.NewReader(r)
		l.mu.Unlock()
	}
	l.chat(ctx, f)
}

// repeating sends a datagram again after each beat without a response, as the protocols over UDP do.
// The flow counts as lost only if the backend sees another source, or no attempt gets a response.
type repeating struct {
	net.Conn
	load     *load
	request  []byte // nil: it has its response
	deadline time.Time
}

func (r *repeating) SetDeadline(t time.Time) error     { r.deadline = t; return nil }
func (r *repeating) SetReadDeadline(t time.Time) error { return r.SetDeadline(t) }

func (r *repeating) Write(b []byte) (int, error) {
	r.request = bytes.Clone(b)
	return r.Conn.Write(b)
}

func (r *repeating) Read(b []byte) (int, error) {
	for {
		last := r.request == nil || time.Until(r.deadline) <= beat
		r.Conn.SetReadDeadline(time.Now().Add(beat))
		if last {
			r.Conn.SetReadDeadline(r.deadline)
		}
		switch n, err := r.Conn.Read(b); {
		case err == nil && r.request != nil && bytes.HasSuffix(b[:n], r.request):
			r.request = nil
			return n, nil
		case err == nil: // the response to a repetition
		case last || !isTimeout(err):
			return 0, err
		default:
			r.load.count(natUDP, tally{Repeated: 1})
			if _, err := r.Conn.Write(r.request); err != nil {
				return 0, err
			}
		}
	}
}

func echoWebSocket(ws *websocket.Conn) { echo(ws, ws.Request().RemoteAddr) }

// echoDatagrams returns each datagram after the address and port of its sender, until c is closed.
func echoDatagrams(c *net.UDPConn) {
	b := make([]byte, 256)
	for {
		n, from, err := c.ReadFromUDPAddrPort(b)
		if err != nil {
			return
		}
		c.WriteToUDPAddrPort(fmt.Appendf(nil, "%s %s", from, b[:n]), from)
	}
}
