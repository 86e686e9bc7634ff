package handler

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/cmd/internal/admin"
	"github.com/cirque-lb/lb/internal/stats"
)

// maxLines bounds the names in one graph of a point.
const maxLines = 8

// totals has the cumulative counters that a point needs.
type totals struct {
	time              time.Time
	requests, errors  map[string]float64                   // by listener
	packets           map[string]float64                   // by verdict
	latency           [len(stats.TimingBounds) + 1]float64 // requests up to each bound, and all
	cacheable, cached float64
}

func totalsOf(r Reading) totals {
	t := totals{time: r.Time, requests: map[string]float64{}, errors: map[string]float64{}, packets: map[string]float64{}}
	for _, x := range r.Packets {
		t.packets[x.Label("verdict")] += x.Value
	}
	for _, x := range r.Stats.Samples {
		listener := x.Label("listener")
		if strings.HasPrefix(listener, "(") { // requests of other nodes
			continue
		}
		switch x.Name {
		case "lbd_requests_total":
			t.requests[listener] += x.Value
			if stats.IsError(x.Label("code_class")) {
				t.errors[listener] += x.Value
			}
		case "lbd_cache_requests_total":
			t.cacheable += x.Value
			if stats.SavesRequest(x.Label("result")) {
				t.cached += x.Value
			}
		case "lbd_request_duration_seconds":
			if len(x.Buckets) != len(stats.TimingBounds) {
				continue // a worker of another version has other bounds
			}
			for i, b := range x.Buckets {
				t.latency[i] += float64(b.N)
			}
			t.latency[len(x.Buckets)] += float64(x.Count)
		}
	}
	return t
}

func (t totals) responses() float64 { return t.latency[len(t.latency)-1] }

// since returns the point for the time between earlier totals and t.
func (t totals) since(then totals) admin.Point {
	seconds := max(t.time.Sub(then.time), time.Millisecond).Seconds()
	p := admin.Point{Time: t.time.UnixMilli(), Requests: rates(t.requests, then.requests, seconds),
		Errors: rates(t.errors, then.errors, seconds), Packets: rates(t.packets, then.packets, seconds)}
	if t.responses() > then.responses() {
		p.Latency = []float32{t.percentile(then, 0.5), t.percentile(then, 0.9), t.percentile(then, 0.99)}
	}
	if all := t.cacheable - then.cacheable; all > 0 {
		p.HitRatio = new(float32(min(max(t.cached-then.cached, 0)/all, 1)))
	}
	return p
}

// rates returns the increase per second of the counters that have risen. It adds up the smallest ones beyond maxLines.
func rates(now, then map[string]float64, seconds float64) (out map[string]float32) {
	rise := func(name string) float64 { return now[name] - then[name] }
	names := slices.SortedFunc(maps.Keys(now), func(a, b string) int { return cmp.Or(cmp.Compare(rise(b), rise(a)), cmp.Compare(a, b)) })
	for i, name := range names {
		rate := min(rise(name)/seconds, maxRate)
		if rate <= 0 {
			break
		}
		if out == nil {
			out = map[string]float32{}
		}
		if i >= maxLines-1 || len(name) > maxName {
			name = stats.Other
		}
		out[name] += float32(rate)
	}
	return out
}

// Bounds on what a compromised worker can put into a point.
const (
	maxRate = 1e12
	maxName = 253
)

// percentile returns the time in seconds that a share of the requests since earlier totals took at most. It interpolates
// inside a bucket, as Prometheus does.
func (t totals) percentile(then totals, share float64) float32 {
	rank := share * (t.responses() - then.responses())
	var low, below float64
	for i, high := range stats.TimingBounds {
		n := t.latency[i] - then.latency[i]
		if n >= rank {
			return float32(low + (high-low)*(rank-below)/(n-below))
		}
		low, below = high, n
	}
	return float32(low)
}
