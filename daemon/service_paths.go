//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/daemon/internal/traffic"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/pathprobe"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// probePath probes the path from a service to a backend. A path that cannot be probed counts as up.
func (d *daemon) probePath(ctx context.Context, path steering.BackendPath) (detail string, err error) {
	s := d.node.Snapshot()
	if !s.Fastpath.Forwards() {
		return "XDP is off", nil
	}
	if endsAtXDP(path, s.Peers) {
		return "the backend is a node", nil
	}
	detail, err = d.paths.Probe(ctx, path)
	if errors.Is(err, pathprobe.ErrNotProbed) {
		return err.Error(), nil
	}
	return detail, err
}

// watchServices compares the backends of the services and sends large probes, starting once the node serves. It returns
// nil without a fast path.
func (d *daemon) watchServices(ctx context.Context) *traffic.ServiceWatch {
	if d.datapath == nil {
		return nil
	}
	w := new(traffic.ServiceWatch)
	d.work.Go(func() {
		select {
		case <-d.node.Serving():
			d.work.Go(func() { w.RunSizes(ctx, d.workingTCPPaths, d.paths.ProbeSize) })
			w.RunTraffic(ctx, d.datapath.ServiceTraffic)
		case <-ctx.Done():
		}
	})
	return w
}

// workingTCPPaths returns the paths to single TCP ports that are not down, except those of NAT services.
func (d *daemon) workingTCPPaths() map[terms.BackendID]steering.BackendPath {
	s := d.node.Snapshot()
	if !s.Fastpath.Forwards() {
		return nil
	}
	paths := map[terms.BackendID]steering.BackendPath{}
	for _, t := range plan.PathTargets(s.Config, nil) {
		isTCPPort := t.Path.VIP.Protocol == terms.TCP && t.Path.VIP.Port != 0
		if isTCPPort && !t.Path.IsNAT() && !s.State.Health[t.ID].Fails() && !endsAtXDP(t.Path, s.Peers) {
			paths[t.ID] = t.Path
		}
	}
	return paths
}

// endsAtXDP reports whether the backend is itself a node. The path to such a backend cannot be probed, because that
// node's XDP program would forward the probe to an arbitrary backend.
func endsAtXDP(path steering.BackendPath, peers []api.Peer) bool {
	return path.Forward == "l2" && slices.ContainsFunc(peers, func(p api.Peer) bool { return p.Address == path.Backend.Addr() })
}

// dialPath implements health.Options.DialPath.
func (d *daemon) dialPath(ctx context.Context, pool string, backend netip.AddrPort) (conn io.ReadWriteCloser, via string, err error) {
	s := d.node.Snapshot()
	path, found := plan.CheckPath(s.Config, pool, backend)
	if !found || !s.Fastpath.Forwards() || endsAtXDP(path, s.Peers) {
		return nil, "", nil
	}
	conn, err = d.paths.DialUDP(ctx, path)
	if errors.Is(err, pathprobe.ErrNotProbed) {
		return nil, "", nil
	}
	return conn, fmt.Sprintf("%s by %s", netip.AddrPortFrom(path.VIP.Addr, path.VIP.Port), path.Forward), err
}
