//go:build linux

package daemon

import (
	"context"
	"path/filepath"

	"github.com/cirque-lb/lb/daemon/internal/traffic"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/verdict"
)

// runTimeline records traffic for the dashboard and the status, starting once the node serves.
func (d *daemon) runTimeline(ctx context.Context) *traffic.Timeline {
	o := traffic.TimelineOptions{
		Workers: d.supervisor, Packets: func() []stats.Sample { return nil },
		File: filepath.Join(d.config.Node.RunDir, "timeline.json"), HistoryFile: filepath.Join(d.config.Node.RunDir, "traffic.json"),
		Now: wallClock, Log: d.log,
	}
	if d.datapath != nil {
		o.Packets = d.datapath.PacketSamples
	}
	r := traffic.NewTimeline(o)
	d.work.Go(func() {
		select {
		case <-d.node.Serving():
			replaced := d.state.Replaced()
			d.work.Go(func() { r.RecordChanges(ctx, d.node, replaced) })
			generation, edits := d.editAtStart(replaced)
			r.Run(ctx, generation, edits)
		case <-ctx.Done():
		}
	})
	return r
}

// editAtStart describes the configuration change, if any, that took effect when this supervisor started. Such a change
// comes from a reload that needs new processes.
func (d *daemon) editAtStart(before *config.Config) (generation string, edits map[string]verdict.Edit) {
	generation = d.node.Snapshot().Generation.String()
	if before == nil {
		return "", nil
	}
	return generation, verdict.EditedRoutes(before, d.config)
}
