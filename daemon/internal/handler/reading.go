package handler

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// A reading holds what the status, the backends and the traffic are made from. It is costly with thousands of backends, so a
// caller that needs all three makes only one.
type reading struct {
	snapshot *node.Snapshot
	counters stats.Stats
	reports  []api.HealthReport
	backends []admin.Backend
}

func readingOf(s *node.Snapshot, counters stats.Stats, reports []api.HealthReport) reading {
	return reading{s, counters, reports, backendsOf(s, counters, reports)}
}

// read combines the counters with the node's present state. The caller may change the fields of the snapshot, which is a copy.
func (c adminHandler) read(counters stats.Stats) reading {
	events := func() []terms.Event {
		all, _ := c.parts.Node.Events(0)
		return all
	}
	return readingOf(new(*c.parts.Node.Snapshot()), counters, withTimesOfEvents(c.parts.Node.Reports(), events))
}

// withTimesOfEvents dates the health that an earlier supervisor has found, which is saved without its time.
func withTimesOfEvents(reports []api.HealthReport, events func() []terms.Event) []api.HealthReport {
	if !slices.ContainsFunc(reports, func(r api.HealthReport) bool { return r.Reason == api.ReasonRestored }) {
		return reports
	}
	type change struct{ backend, health string }
	times := map[change]time.Time{}
	for _, e := range events() {
		if health, isBackend := strings.CutPrefix(e.Kind, "backend."); isBackend {
			times[change{e.Subject, health}] = e.Time
		}
	}
	for i := range reports {
		if r := &reports[i]; r.Reason == api.ReasonRestored {
			r.Since = cmp.Or(times[change{r.ID.String(), r.Health.String()}], r.Since)
		}
	}
	return reports
}

// LastPoint describes the node with the counters of its newest point, without waking any worker.
func (c adminHandler) LastPoint(ctx context.Context) (admin.Status, []admin.Backend, admin.Counters) {
	last := c.parts.Timeline.Last()
	r := c.read(c.parts.Node.WithNATFlows(last.Stats))
	counters := admin.Counters{Traffic: trafficOf(r, c.parts.Node.Packets(), last.Time), Cache: cacheOf(r.counters.Samples)}
	return c.wholeStatus(ctx, r), withRemoved(r.backends, r.counters, r.snapshot.Overrides.Backends), counters
}
