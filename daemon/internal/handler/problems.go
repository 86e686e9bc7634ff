package handler

import (
	"cmp"
	"context"
	"slices"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/verdict"
)

// RecentTraffic describes the traffic up to the last reading of the counters, without waking any worker.
func (c adminHandler) RecentTraffic(context.Context) (*verdict.Report, error) {
	return c.recentTraffic(c.parts.Node.Snapshot()), nil
}

func (c adminHandler) recentTraffic(s *node.Snapshot) *verdict.Report {
	inService := map[terms.BackendID]bool{}
	for _, p := range s.Config.Pools {
		for _, b := range p.Backends {
			id := b.ID(p.Name)
			if o := s.Overrides.Backends[id]; !o.Drain && !o.Disable && !s.State.Health[id].Fails() {
				inService[id] = p.Hashes() || p.Sticky != nil
			}
		}
	}
	r := c.parts.Timeline.Report(s.Name, inService)
	r.MaskClients(s.Config.Log.Mask())
	if c.parts.Services != nil {
		r.Stalls = c.parts.Services.Stalls()
	}
	return r
}

// peersPerStep limits the cost of judging the cluster's combined traffic. On average, RecordProblems queries at most
// this many peers per timeline step. In a larger cluster, it skips steps to stay within the limit.
const peersPerStep = 16

// RecordProblems emits an event when a problem starts and when the problem ends, until ctx is done. Every node judges
// its own traffic. One node also judges the cluster's combined traffic. That can reveal a broken low-traffic site, even
// though no single node sees enough of the site's requests.
func RecordProblems(ctx context.Context, p Parts, o admin.Options) {
	c := adminHandler{p}
	past, _ := p.Node.Events(0)
	tracker := verdict.NewTracker(past)
	for pause := 0; ; pause-- {
		var counters stats.Stats
		select {
		case <-ctx.Done():
			return
		case counters = <-p.Timeline.Steps():
		}
		r := c.read(counters)
		now := r.snapshot
		if now.State.Draining && !now.State.Leaving { // an operator has drained the node
			p.Timeline.ForgetPlaces()
		}
		status := c.statusOf(r, nil)
		if pause <= 0 {
			var inSum []api.Problem
			peers := admin.TrafficOfPeers(ctx, o)
			for _, report := range peers { // they may have other settings for their logs
				report.MaskClients(now.Config.Log.Mask())
			}
			if len(peers) > 0 {
				inSum, _ = verdict.Judge(append([]*verdict.Report{status.Recent}, peers...)...)
			}
			p.Timeline.ClusterProblems.Store(&inSum)
			pause = 1 + len(peers)/peersPerStep
		}
		// lbd is stopping. Do not report the parts that have already shut down as problems.
		if ctx.Err() != nil {
			return
		}
		for _, e := range tracker.Update(p.Now(), c.watchedProblems(status), p.Timeline.Toll) {
			p.Node.Note(e)
		}
	}
}

// watchedProblems returns the problems for which this node emits events and metrics. It does not merge related problems
// with verdict.Fold, so each is listed separately.
func (c adminHandler) watchedProblems(s admin.Status) []api.Problem {
	own, _ := verdict.Judge(s.Recent)
	if inSum := c.parts.Timeline.ClusterProblems.Load(); inSum != nil {
		return slices.Concat(s.Problems, *inSum, own)
	}
	return append(s.Problems, own...)
}

// maxProblemSamples limits the number of series in the metric lbd_problem.
const maxProblemSamples = 50

// outageSamples returns lbd_outage. The problems must not be folded, because an outage may be listed as a symptom.
func outageSamples(problems []api.Problem, attempts []stats.Attempts) (all []stats.Sample) {
	seen, listeners := map[[2]string]bool{}, verdict.ListenersOfRoutes(attempts)
	for _, p := range problems {
		if !p.Pages || len(seen) == maxProblemSamples {
			continue
		}
		listener := cmp.Or(p.Listener, listeners[p.Subject])
		if key := [2]string{listener, p.Pool}; !seen[key] {
			seen[key] = true
			all = append(all, stats.Sample{Name: "lbd_outage", Labels: []string{"listener", listener, "pool", p.Pool}, Gauge: true, Value: 1})
		}
	}
	return all
}

// problemSamples converts the problems to metrics, so that operators can alert on them.
func problemSamples(problems []api.Problem) []stats.Sample {
	all, seen := []stats.Sample{{Name: "lbd_node_problems", Gauge: true, Value: float64(len(problems))}}, map[api.Subject]bool{}
	for _, p := range problems {
		if p.Kind == verdict.KindOverload {
			pool, _ := p.Subject.Name(api.AboutPool)
			all = append(all, stats.Sample{Name: "lbd_pool_overloaded", Labels: []string{"pool", pool}, Gauge: true, Value: 1})
		}
		if !seen[p.Subject] && len(seen) < maxProblemSamples {
			all, seen[p.Subject] = append(all,
				stats.Sample{Name: "lbd_problem", Labels: []string{"subject", string(p.Subject)}, Gauge: true, Value: 1}), true
		}
	}
	return all
}
