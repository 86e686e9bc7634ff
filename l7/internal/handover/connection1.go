package handover

import (
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// connection1 is the format of builds that move only plain connections: HTTP/1 between two requests, tunnels and TCP.
// This build reads it in an upgrade from them, and writes it in a rollback.
type connection1 struct {
	Version  int            `json:"version"`
	Kind     string         `json:"kind"`
	Sockets  int            `json:"sockets"`
	Listener string         `json:"listener"`
	Client   netip.AddrPort `json:"client"`
	Local    netip.AddrPort `json:"local"`
	Requests uint32         `json:"served,omitempty"`
	Unread   []byte         `json:"unread,omitempty"`
	Unsent   []byte         `json:"unsent,omitempty"`
	Counted  Counted        `json:"counted,omitzero"`

	Pool            string        `json:"pool,omitempty"`
	Backend         string        `json:"backend,omitempty"`
	UnsentToBackend []byte        `json:"unsent_far,omitempty"`
	IdleTimeout     time.Duration `json:"idle,omitempty"`
	Start           time.Time     `json:"began,omitzero"`
	BytesIn         int64         `json:"in,omitempty"`
	BytesOut        int64         `json:"out,omitempty"`
}

const (
	kindHTTP1  = "http1"
	kindTunnel = "tunnel" // the sender has written its log line
	kindTCP    = "tcp"
)

// asConnection1 converts g, or returns nil if the format cannot express it.
func (g *Group) asConnection1() *connection1 {
	if len(g.Clients) != 1 || g.needs()&(TLS1|H21) != 0 {
		return nil
	}
	c := &g.Clients[0]
	out := &connection1{Version: envelopeVersion, Sockets: len(g.Sockets()), Listener: c.Listener, Client: c.Peer, Local: c.Local,
		Unsent: c.Socket.Unsent, Counted: c.Counted}
	r := c.Relay
	switch {
	case r != nil:
	case len(g.Exchanges) == 0 && !c.Drains:
		out.Kind, out.Requests, out.Unread = kindHTTP1, c.H1.Requests, c.H1.Unread
		return out
	case len(g.Exchanges) == 1 && g.Exchanges[0].IsTunnel():
		x := &g.Exchanges[0]
		r = &Relay{Socket: Socket{Unsent: slices.Concat(g.Backends[0].Socket.Unsent, c.H1.Unread)}, Backend: x.Backend,
			IdleTimeout: x.Timeout.Tunnel, Age: x.Times.Age, BytesIn: x.BytesIn, BytesOut: x.BytesOut, Logged: true}
	default:
		return nil
	}
	if out.Kind = kindTCP; r.Logged {
		out.Kind = kindTunnel
	}
	out.Pool, out.Backend, out.UnsentToBackend = r.Backend.Pool, r.Backend.Address, r.Socket.Unsent
	out.IdleTimeout, out.Start, out.BytesIn, out.BytesOut = r.IdleTimeout, time.Now().Add(-r.Age), r.BytesIn, r.BytesOut
	return out
}

func decodeConnection1(text []byte) (*Group, error) {
	var in connection1
	if err := decodeStrictly(text, &in); err != nil {
		return nil, err
	}
	c := Client{Socket: Socket{Unsent: in.Unsent}, Listener: in.Listener, Peer: in.Client, Local: in.Local, Counted: in.Counted}
	switch in.Kind {
	case kindHTTP1:
		c.H1 = &ClientH1{Requests: in.Requests, Unread: in.Unread}
	case kindTunnel, kindTCP:
		c.Relay = &Relay{Socket: Socket{Unsent: in.UnsentToBackend}, Backend: BackendID{in.Pool, in.Backend}, IdleTimeout: in.IdleTimeout,
			Age: min(max(0, time.Since(in.Start)), maxDuration), BytesIn: in.BytesIn, BytesOut: in.BytesOut, Logged: in.Kind == kindTunnel}
	default:
		return nil, fmt.Errorf("connections of kind %q are not supported", in.Kind)
	}
	return &Group{Clients: []Client{c}}, nil
}
