package main

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"golang.org/x/net/websocket"

	"github.com/cirque-lb/lb/internal/testing/rig"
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
	rig.Sleep(ctx, rand.N(2*beat))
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
	ws.PayloadType = websocket.BinaryFrame
	l.mu.Lock()
	f.Conn = framed{ws, f.LocalAddr()}
	l.mu.Unlock()
	l.chat(ctx, f)
}

func (l *load) runNAT(ctx context.Context, kind string) {
	rig.Sleep(ctx, rand.N(2*beat))
	if f := l.dial(ctx, kind, 0, natOf(l.target)); f != nil {
		l.chat(ctx, f)
	}
}
