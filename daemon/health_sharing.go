//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/health"
	"github.com/cirque-lb/lb/internal/atomicfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

// Intervals at which health results are published and saved.
const (
	shareEvery      = 500 * time.Millisecond
	healthFileEvery = 2 * time.Second
)

func (d *daemon) runHealthSharing(ctx context.Context) error {
	var failed error
	every := time.NewTicker(shareEvery)
	defer every.Stop()
	for {
		if err := d.monitor.Share(d.config.Node.Name, d.cluster); err != nil && (failed == nil || failed.Error() != err.Error()) {
			d.log.Warn("the node does not share its health results with the cluster", "err", err)
			failed = err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-every.C:
		}
	}
}

// healthFile returns the path of the saved health results. Like the workers' sockets, the file outlasts this process,
// but not a reboot.
func healthFile(c *config.Config) string { return filepath.Join(c.Node.RunDir, "health.json") }

func (d *daemon) loadHealthFile() {
	text, err := os.ReadFile(healthFile(d.config))
	if err == nil {
		// After an upgrade (d.inheritance is set), tell the monitor that the saved results are still current.
		err = d.monitor.Restore(text, d.inheritance != nil)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.log.Warn("the saved health results are unusable, so all backends are checked again", "err", err)
	}
}

// healthChanged reports a change in a backend's health.
//
// If the health depends on the backend's role, such as database primary, healthChanged also has the results saved at
// once. This matters if the supervisor restarts just after a failover. With outdated results, it would consider the new
// primary down, and close the connections to it.
func (d *daemon) healthChanged(c health.Change) {
	if c.To.Fails() {
		d.node.RefreshNames(c.ID.Pool)
	}
	if c.ByRole {
		select {
		case d.roleChanged <- struct{}{}:
		default:
		}
	}
	d.node.Note(c.Event())
}

// runRefusals makes each backend that has refused a worker's connection pass its check again.
func (d *daemon) runRefusals(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case backends := <-d.supervisor.Refusals():
			for _, id := range backends {
				d.monitor.RequirePass(id, state.AfterRefusal)
			}
		}
	}
}

// isExcluded implements health.Options.Excluded.
func (d *daemon) isExcluded(id terms.BackendID) bool {
	s := d.node.Snapshot()
	p := s.Config.Pool(id.Pool)
	return p == nil || !slices.ContainsFunc(p.Backends, func(b *config.Backend) bool {
		return b.Address == id.Address && !s.State.Backend(id, b.Weight, b.Backup).Verdict().IsExcluded()
	})
}

// runHealthFile periodically saves the health results if they have changed. In the same loop, it calls reportEjections
// and refreshFailingNames.
func (d *daemon) runHealthFile(ctx context.Context) error {
	ejected, failures := ejections{}, map[string]uint64{}
	var kept string
	keep := func() {
		select {
		case <-d.node.Serving():
		// Save nothing until the node is serving. Before that, the monitor has no targets, so saving would erase the
		// earlier results. The next supervisor needs those if this one fails to start.
		default:
			return
		}
		text := string(d.monitor.Save())
		if text == kept {
			return
		}
		if err := atomicfile.Write(healthFile(d.config), []byte(text), 0o600); err != nil {
			d.log.Warn("health results will not survive a restart", "err", err)
		}
		kept = text
	}
	for {
		select {
		case <-ctx.Done():
			keep()
			return nil
		case <-d.roleChanged:
			keep()
		case <-pace.After(healthFileEvery):
			keep()
			ejected = d.reportEjections(ejected)
			failures = d.refreshFailingNames(failures)
		}
	}
}

// refreshFailingNames resolves the host names again for pools in which requests have failed since the last call. It
// returns the failure count of each pool that has host names. That result is the argument for the next call.
func (d *daemon) refreshFailingNames(before map[string]uint64) map[string]uint64 {
	now := map[string]uint64{}
	for _, p := range d.node.Snapshot().Config.Pools {
		if p.Names != nil {
			now[p.Name] = 0
		}
	}
	if len(now) == 0 {
		return nil
	}
	for _, b := range d.supervisor.LastStats().Backends {
		if _, hasNames := now[b.ID.Pool]; hasNames {
			now[b.ID.Pool] += b.Failures
		}
	}
	for pool, n := range now {
		if n > before[pool] {
			d.node.RefreshNames(pool)
		}
	}
	return now
}

// reportEjections records events for backends that workers have ejected. It also asks the monitor to check those
// backends, because they may turn out to be up.
func (d *daemon) reportEjections(was ejections) ejections {
	if len(was) == 0 && !d.supervisor.HasEjections() {
		return was
	}
	loads := d.supervisor.LastStats().Backends
	for _, b := range loads {
		if b.Ejected != nil {
			d.monitor.Suspect(b.ID)
		}
	}
	now, events := was.changes(loads)
	for _, e := range events {
		d.node.Note(e)
	}
	return now
}

// ejections counts, for each backend, the workers that have ejected it.
type ejections map[terms.BackendID]int

// changes returns the current ejections, and an event for each of these transitions: the first worker has ejected a
// backend, all workers have ejected the backend, or all workers use the backend again.
func (was ejections) changes(loads []stats.BackendLoad) (ejections, []terms.Event) {
	now, events := ejections{}, []terms.Event(nil)
	for _, b := range loads {
		e := terms.Event{Kind: "backend.ejected", Subject: b.ID.String(), Reason: lb.Outlier}
		switch before := was[b.ID]; {
		case b.Ejecting > before && (before == 0 || b.Ejecting == b.Workers):
			e.Detail = fmt.Sprintf("by %d of %s until %s",
				b.Ejecting, words.Plural(b.Workers, "worker"), b.Ejected.Until.UTC().Format(time.RFC3339))
			events = append(events, e)
		case b.Ejecting == 0 && before > 0:
			e.Kind = "backend.returned"
			events = append(events, e)
		}
		if b.Ejecting > 0 {
			now[b.ID] = b.Ejecting
		}
	}
	return now, events
}
