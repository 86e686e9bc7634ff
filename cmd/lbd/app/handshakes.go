package app

import (
	"context"
	"net/netip"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
)

// runHandshakes compares SYNs and handshakes from the first configuration on.
func (d *daemon) runHandshakes(ctx context.Context) error {
	select {
	case <-d.node.Serving():
		return d.handshakes.Run(ctx)
	case <-ctx.Done():
		return nil
	}
}

// handshakeCounter joins the SYNs that the fast path counts with the connections that the workers accept.
type handshakeCounter struct {
	daemon   *daemon
	accepted map[string]float64 // by listener, at the last reading
}

// take implements the argument of readiness.NewHandshakes. It sends no request to the workers of an idle node.
func (c *handshakeCounter) take(pending bool) map[netip.AddrPort]steering.Handshakes {
	d := c.daemon
	if d.datapath == nil {
		return nil
	}
	counts, err := d.datapath.TakeHandshakes()
	if err != nil {
		d.log.Debug("count handshakes", "err", err)
	}
	if counts == nil || len(counts) == 0 && !pending {
		return counts
	}
	before := c.accepted
	c.accepted = acceptedByListener(d.supervisor.Stats().Samples)
	s := d.node.Snapshot()
	for _, l := range s.Config.Listeners {
		at := netip.AddrPortFrom(l.Bind.Addr().Unmap(), l.Bind.Port())
		accepted, counted := c.accepted[l.Name]
		if _, drains := s.State.Listeners[l.Name]; drains || s.Drain.Draining || !counted {
			delete(counts, at)
		} else if n := accepted - before[l.Name]; n > 0 {
			counts[at] = counts[at].Plus(steering.Handshakes{Completed: uint64(n)})
		}
	}
	return counts
}

func acceptedByListener(samples []stats.Sample) map[string]float64 {
	accepted := map[string]float64{}
	for _, s := range samples {
		if s.Name == "lbd_tcp_handshakes_total" {
			accepted[s.Label("listener")] += s.Value
		}
	}
	return accepted
}
