package handler

import (
	"context"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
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
	return readingOf(new(*c.parts.Node.Snapshot()), counters, c.parts.Node.Reports())
}

// LastPoint describes the node with the counters of its newest point, without waking any worker.
func (c adminHandler) LastPoint(ctx context.Context) (admin.Status, []admin.Backend, admin.Counters) {
	last := c.parts.Timeline.Last()
	r := c.read(c.parts.Node.WithNATFlows(last.Stats))
	counters := admin.Counters{Traffic: trafficOf(r, c.parts.Node.Packets(), last.Time), Cache: cacheOf(r.counters.Samples)}
	return c.wholeStatus(ctx, r), withRemoved(r.backends, r.counters), counters
}
