package pathprobe

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/steering"
)

// DialUDP opens a UDP flow to the path's VIP and port, delivered to the path's backend. The result behaves like a
// connected UDP socket, and works until ctx ends. Read returns ECONNREFUSED for "port unreachable".
func (p *Prober) DialUDP(ctx context.Context, path steering.BackendPath) (io.ReadWriteCloser, error) {
	route, err := p.routes.find(path)
	for ; err != nil && !errors.Is(err, ErrNotProbed); route, err = p.routes.find(path) {
		select {
		case <-time.After(probeRepeat):
		case <-ctx.Done():
			return nil, err
		}
	}
	if err != nil {
		return nil, err
	}
	if route.local {
		return new(net.Dialer).DialContext(ctx, "udp", netip.AddrPortFrom(path.VIP.Addr, path.VIP.Port).String())
	}
	token, replies, err := p.begin()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotProbed, err)
	}
	c := &pathConn{ctx: ctx, prober: p, probe: newPathProbe(path, token), replies: replies}
	c.probe.probeRoute = route
	return c, nil
}

type pathConn struct {
	ctx     context.Context
	prober  *Prober
	probe   pathProbe
	replies <-chan probeReply
	closed  sync.Once
}

func (c *pathConn) Write(payload []byte) (int, error) {
	if err := c.prober.send(c.probe.probeRoute, c.probe.datagram(payload)); err != nil {
		return 0, err
	}
	return len(payload), nil
}

func (c *pathConn) Read(into []byte) (int, error) {
	for {
		select {
		case r := <-c.replies:
			switch {
			case r.protocol != unix.IPPROTO_UDP || !c.probe.matches(r):
			case r.refused:
				return 0, unix.ECONNREFUSED
			default:
				return copy(into, r.payload), nil
			}
		case <-c.ctx.Done():
			return 0, c.ctx.Err()
		}
	}
}

func (c *pathConn) Close() error {
	c.closed.Do(func() { c.prober.end(c.probe.token) })
	return nil
}
