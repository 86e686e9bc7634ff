package admin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/pace"
)

// ownPoints responds with this node's points since a given Unix time in milliseconds.
func (a *endpointServer) ownPoints(c *call) error {
	since, _ := strconv.ParseInt(c.r.URL.Query().Get("since"), 10, 64) // the server has checked the parameter
	all, _ := a.control.Points(0)
	return writeJSON(c.w, pointsSince(all, since))
}

func pointsSince(all []Point, since int64) []Point {
	return slices.DeleteFunc(append([]Point{}, all...), func(p Point) bool { return p.Time < since })
}

// clusterPoints returns the sums of all nodes from a time on. It begins two points earlier, because other nodes' data for
// those may have arrived late.
func (a *endpointServer) clusterPoints(ctx context.Context, since int64) []Point {
	step := PointStep.Milliseconds()
	since = max(since/step-2, 0) * step
	own, _ := a.control.Points(0)
	all := []answer[[]Point]{{value: pointsSince(own, since)}}
	for node, points := range a.peerPoints.complete(a.askForPoints(ctx, since), since) {
		all = append(all, answer[[]Point]{node: node, value: points})
	}
	return sumPoints(all)
}

func (a *endpointServer) askForPoints(ctx context.Context, since int64) map[string][]Point {
	return askLivePeers[[]Point](ctx, a, fmt.Sprint(dashboardPoints, "?since=", since))
}

// PeerPoints remembers the last hour of other nodes, so that the death of one does not erase its past from the graphs.
// The zero value is ready to use. Its methods may be called concurrently, and on nil.
type PeerPoints struct {
	mu     sync.Mutex
	byNode map[string][]Point
}

const (
	// maxRemembered bounds the memory, and the calls between nodes. In a larger cluster, one node changes the graphs little.
	maxRemembered = 16
	rememberEvery = 3 * PointStep
)

// RememberPeers fills o.PeerPoints until ctx ends, because no page may be open when a node dies.
func RememberPeers(ctx context.Context, o Options) {
	a := newAPI(nil, o, everyUser)
	for {
		select {
		case <-ctx.Done():
			return
		case <-pace.After(rememberEvery):
		}
		if _, others := a.nodes(); len(others) <= maxRemembered {
			for node, since := range o.PeerPoints.wanted(others) {
				var points []Point
				if a.isAlive(node) && a.askFor(ctx, node, fmt.Sprint(dashboardPoints, "?since=", since), &points) {
					o.PeerPoints.remember(node, points)
				}
			}
		}
	}
}

// wanted returns the time from which the points of each node are missing.
func (p *PeerPoints) wanted(nodes []string) map[string]int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	since := map[string]int64{}
	for _, node := range nodes {
		since[node] = 0
		if known := p.byNode[node]; len(known) > 0 {
			since[node] = known[len(known)-1].Time
		}
	}
	return since
}

// remember adds a node's points, which begin where wanted has said.
func (p *PeerPoints) remember(node string, points []Point) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byNode == nil {
		p.byNode = map[string][]Point{}
	}
	p.forgetOld()
	if p.byNode[node] != nil || len(p.byNode) < maxRemembered {
		p.extend(node, points)
	}
}

func (p *PeerPoints) extend(node string, points []Point) {
	if len(points) > 0 {
		p.byNode[node] = append(slices.DeleteFunc(p.byNode[node], func(k Point) bool { return k.Time >= points[0].Time }), points...)
	}
}

func (p *PeerPoints) forgetOld() {
	oldest := time.Now().Add(-time.Hour).UnixMilli()
	for node, known := range p.byNode {
		p.byNode[node] = slices.DeleteFunc(known, func(k Point) bool { return k.Time < oldest })
	}
	maps.DeleteFunc(p.byNode, func(_ string, known []Point) bool { return len(known) == 0 })
}

// complete adds the remembered points since a time to the fresh ones of some nodes. It remembers fresh points only for the
// nodes whose past it has, because wanted would otherwise never ask for that past.
func (p *PeerPoints) complete(fresh map[string][]Point, since int64) map[string][]Point {
	if p == nil {
		return fresh
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.forgetOld()
	for node := range p.byNode {
		p.extend(node, fresh[node])
		fresh[node] = pointsSince(p.byNode[node], since)
	}
	return fresh
}

// gaps names the nodes whose past the graphs lack, in whole or in part.
func (p *PeerPoints) gaps(own []Point, answered, unanswered []string) (all []string) {
	if p == nil {
		return unanswered
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, node := range slices.Concat(unanswered, answered) {
		switch known := p.byNode[node]; {
		case len(known) == 0 && slices.Contains(unanswered, node):
			all = append(all, node)
		case len(known) > 0 && len(own) > 0 && known[0].Time > own[0].Time+time.Minute.Milliseconds():
			all = append(all, node+" before "+clockTime(time.UnixMilli(known[0].Time)))
		}
	}
	return all
}

// sumPoints merges the nodes' chart points into one point per interval of length PointStep. Percentiles cannot be
// added, so the highest value is used. The newest interval may still be incomplete. It is dropped if fewer nodes have
// reported for it than for the previous interval.
func sumPoints(all []answer[[]Point]) []Point {
	if len(all) == 1 {
		return all[0].value
	}
	step := PointStep.Milliseconds()
	sums, counts, cacheable := map[int64]Point{}, map[int64]int{}, map[int64]float32{}
	for _, a := range all {
		for _, p := range a.value {
			at := p.Time / step * step
			sum := sums[at]
			sum.Time, sum.Requests = at, addCounts(sum.Requests, p.Requests)
			sum.Errors, sum.Packets = addCounts(sum.Errors, p.Errors), addCounts(sum.Packets, p.Packets)
			sum.Classes, sum.Change = addCounts(sum.Classes, p.Classes), cmp.Or(sum.Change, p.Change)
			p.Latency = slices.Clone(p.Latency)
			if len(sum.Latency) != len(p.Latency) && sum.Latency != nil {
				p.Latency = sum.Latency
			}
			for i, seconds := range sum.Latency {
				p.Latency[i] = max(p.Latency[i], seconds)
			}
			sum.Latency = p.Latency
			// Take the plain mean of the nodes' hit ratios, because the nodes get equal shares of the requests.
			if p.HitRatio != nil {
				cacheable[at]++
				mean := cmp.Or(sum.HitRatio, p.HitRatio)
				sum.HitRatio = new(*mean + (*p.HitRatio-*mean)/cacheable[at])
			}
			sums[at] = sum
			counts[at]++
		}
	}
	for _, a := range all { // a node misses one point during its upgrade, but its traffic goes on
		for i := 1; i < len(a.value); i++ {
			if at := a.value[i].Time / step * step; a.value[i-1].Time/step*step == at-2*step {
				delete(sums, at-step)
			}
		}
	}
	points := slices.SortedFunc(maps.Values(sums), func(a, b Point) int { return cmp.Compare(a.Time, b.Time) })
	if n := len(points); n > 0 && counts[points[n-1].Time] < counts[points[max(n-2, 0)].Time] {
		return points[:n-1]
	}
	return points
}
