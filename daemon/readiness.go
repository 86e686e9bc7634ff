//go:build linux

package daemon

import (
	"context"
	"errors"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/daemon/internal/readiness"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

// openReadiness prepares the measurements that decide whether a cluster node withdraws itself.
func (d *daemon) openReadiness(note func(terms.Event)) (err error) {
	d.uplink, err = readiness.OpenProber()
	if err != nil {
		return err
	}
	d.readiness = readiness.New(readiness.Options{
		Node: d.config.Node.Name, Cluster: d.cluster, Health: d.monitor, Network: d.uplink, View: d.readinessView, Down: d.downPeers,
		Traffic: d.traffic,
		Note:    note, Changed: func() { d.node.Wake() }, Marker: filepath.Join(d.config.Node.RunDir, "withdrawn"), Log: d.log,
		Suspect: d.datapath != nil && d.supervisor.Supervisor.Adopted() == nil && d.detached(d.datapath.Fastpath()) != "",
	})
	return nil
}

// runReadiness starts measuring once the first configuration is applied, because only then do the VIPs have their local
// routes.
func (d *daemon) runReadiness(ctx context.Context) (err error) {
	select {
	case <-d.node.Serving():
		err = d.readiness.Run(ctx)
	case <-ctx.Done():
	}
	return errors.Join(err, d.uplink.Close())
}

func (d *daemon) readinessView() readiness.View {
	s := d.node.Snapshot()
	v := readiness.View{
		Config: s.Config, Standby: !s.Ready && !s.Stalled || s.Drain.Draining, VIPs: s.Servable, Members: plan.CurrentMembers(s.Epochs),
		Undiscovered: map[string]bool{}, Unresolved: map[string]bool{}, Overrides: s.State.Admin,
	}
	v.Excluded = d.cluster.Excluded()
	if d.announcer != nil {
		v.Rivals = d.announcer.Rivals()
	}
	v.Crashes = d.supervisor.CrashesSince(time.Now().Add(-readiness.CrashMemory))
	v.Stalled, v.Accepting = s.Stalled, hasReadyWorker(s)
	v.Outdated, v.Current = s.Outdated, s.Outdated == "" && s.Owner == datadir.OwnedShared
	for _, vip := range s.VIPs {
		v.Replying = append(v.Replying, vip.Addr.Unmap())
	}
	slices.SortFunc(v.Replying, netip.Addr.Compare)
	v.Replying = slices.Compact(v.Replying)
	v.Detached = d.detached(s.Fastpath)
	v.Attached = v.Detached == "" && s.Fastpath.Forwards()
	for _, p := range s.Config.Pools {
		unanswered := func(source config.Discovery) bool { return d.discovery.Found(source) == nil }
		if len(p.Backends) == 0 && slices.ContainsFunc(p.Sources(), unanswered) {
			v.Undiscovered[p.Name] = true
		}
		for _, name := range p.Names {
			if p.OneAtATime() && unanswered(config.Discovery{DNS: name}) {
				v.Unresolved[name] = true
			}
		}
	}
	return v
}

func hasReadyWorker(s *node.Snapshot) bool {
	return slices.ContainsFunc(s.Workers, func(w api.Worker) bool { return w.State == "ready" })
}

// detached returns the reason why the XDP program is not attached. It returns "" if the program is attached, or if the
// configuration does not ask for XDP.
func (d *daemon) detached(f node.Fastpath) string {
	if d.config.Fastpath.Mode == terms.FastpathOff || len(f.Interfaces) == 0 || f.Mode != string(terms.FastpathOff) {
		return ""
	}
	return f.Reason
}

// downPeers returns the peers that the fast path cannot reach. It returns nil if this node does not forward packets,
// for example because it has no XDP.
func (d *daemon) downPeers() []netip.Addr {
	if d.datapath == nil || !d.node.Snapshot().Fastpath.Forwards() {
		return nil
	}
	if s := d.node.Snapshot(); plan.AwaitsJoin(s.Epochs, s.Name) {
		// This node has not joined yet, so peers ignore its heartbeats. Do not report them as down.
		return nil
	}
	return d.datapath.DownPeers()
}
