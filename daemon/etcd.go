//go:build linux

package daemon

import (
	"context"
	"os"
	"path/filepath"
	"slices"

	"github.com/cirque-lb/lb/daemon/internal/etcdmember"
	"github.com/cirque-lb/lb/daemon/internal/handler"
	"github.com/cirque-lb/lb/internal/terms"
)

// openQuorum prepares the embedded store. It starts no process until the cluster has a store.
func (d *daemon) openQuorum(note func(terms.Event)) *etcdmember.Manager {
	dirs := []string{filepath.Dir(d.binary)}
	if running, err := os.Executable(); err == nil {
		dirs = slices.Compact([]string{filepath.Dir(running), dirs[0]})
	}
	n := d.config.Node
	return etcdmember.Open(etcdmember.Options{
		ClusterName: d.config.Cluster.Name, Node: n.Name, DataDir: n.DataDir, RunDir: n.RunDir, BinaryDirs: dirs,
		Cluster: d.cluster, Note: note, Log: d.log,
		Draining: func() bool { return d.node.Snapshot().Drain.Draining },
	})
}

// withStore adds the store to the parts of the admin API.
func (d *daemon) withStore(p handler.Parts) handler.Parts {
	if d.quorum != nil {
		p.Voters, p.Store = d.quorum, d.quorum.Status
	} else if d.external != nil {
		p.Store = d.node.Config().StoreStatus
	}
	return p
}

// giveUpVote hands this node's vote in the store to another node, so that the store keeps its quorum after this lbd has
// stopped. Usually little is left to do, because the transfer already began when the node started draining.
func (d *daemon) giveUpVote(ctx context.Context) {
	if d.quorum == nil {
		return
	}
	d.stopStep("leave the store", voteTimeout, func() {
		if err := d.quorum.Stop(ctx); err != nil {
			d.log.Warn("edits may fail until this node is back", "err", err)
		}
	})
}
