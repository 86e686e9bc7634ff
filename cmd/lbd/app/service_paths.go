package app

import (
	"context"
	"errors"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/l4"
)

// probePath probes the path from a service to a backend. A path that cannot be probed counts as up.
func (d *daemon) probePath(ctx context.Context, path steering.BackendPath) (detail string, err error) {
	s := d.node.Snapshot()
	if !s.Fastpath.Forwards() {
		return "XDP is off", nil
	}
	if path.Forward == "l2" && slices.ContainsFunc(s.Peers, func(p api.Peer) bool { return p.Address == path.Backend.Addr() }) {
		return "the backend is a node", nil // its XDP program would send the probe on to any backend
	}
	if detail, err = d.paths.Probe(ctx, path); errors.Is(err, l4.ErrNotProbed) {
		return err.Error(), nil
	}
	return detail, err
}
