package handler

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

// Cache returns the HTTP cache's memory usage and hit ratios.
func (c adminHandler) Cache(context.Context) (admin.Cache, error) {
	return cacheOf(c.parts.Node.Stats().Samples), nil
}

// cacheOf reads the metrics of the cache.
func cacheOf(samples []stats.Sample) admin.Cache {
	out := admin.Cache{Traffic: cacheTraffic(samples), Reasons: []admin.CacheReason{}}
	for _, x := range samples {
		switch x.Name {
		case stats.MetricCacheMemoryBytes:
			out.Memory += int64(x.Value)
			if x.Label("state") != "free" {
				out.Used += int64(x.Value)
			}
		case stats.MetricCacheObjects:
			out.Objects = int64(x.Value)
		case stats.MetricCacheEvictedObjects:
			out.EvictedObjects = int64(x.Value)
		case stats.MetricCacheEvictedBytes:
			out.EvictedBytes = int64(x.Value)
		case stats.MetricCacheReasons:
			if x.Value > 0 {
				out.Reasons = append(out.Reasons, admin.CacheReason{Reason: x.Label("reason"), Requests: x.Value})
			}
		}
	}
	slices.SortFunc(out.Reasons, func(a, b admin.CacheReason) int {
		return cmp.Or(cmp.Compare(b.Requests, a.Requests), cmp.Compare(a.Reason, b.Reason))
	})
	return out
}

// unknownHeaderNotes names the request headers that cost a route most of its hits. Any client can send such a header, so
// it is no problem that could raise an alert.
func unknownHeaderNotes(samples []stats.Sample) (notes []string) {
	for _, x := range samples {
		if x.Name == stats.MetricCacheUnknownHeader {
			notes = append(notes, fmt.Sprintf("the cache of route %s loses most hits to the request header %s, which may name a user; "+
				"list it in the filter's key.header, or in harmless if the responses do not depend on it", x.Label("route"), x.Label("header")))
		}
	}
	return notes
}

// cacheTraffic adds up the requests by listener and pool.
func cacheTraffic(samples []stats.Sample) []admin.CacheTraffic {
	all := []admin.CacheTraffic{}
	for _, x := range samples {
		isRequests := x.Name == stats.MetricCacheRequests
		if !isRequests && x.Name != stats.MetricCacheResponseBytes {
			continue
		}
		listener, pool := x.Label("listener"), x.Label("pool")
		i := slices.IndexFunc(all, func(t admin.CacheTraffic) bool { return t.Listener == listener && t.Pool == pool })
		if i < 0 {
			i = len(all)
			all = append(all,
				admin.CacheTraffic{Listener: listener, Pool: pool, Requests: map[string]float64{}, Bytes: map[string]float64{}})
		}
		if isRequests {
			all[i].Requests[x.Label("result")] += x.Value
		} else {
			all[i].Bytes[x.Label("result")] += x.Value
		}
	}
	for i := range all {
		all[i].SetRatios()
	}
	slices.SortFunc(all, func(a, b admin.CacheTraffic) int {
		return cmp.Or(cmp.Compare(a.Listener, b.Listener), cmp.Compare(a.Pool, b.Pool))
	})
	return all
}

// ExplainCache describes what a request would get from the cache of this node. The supervisor
// selects listener and route, and a worker does the rest.
func (c adminHandler) ExplainCache(ctx context.Context, q admin.ExplainRequest) (admin.CacheExplanation, error) {
	out := admin.CacheExplanation{Route: -1, CacheExplanation: api.CacheExplanation{Stored: []api.CacheObject{}}}
	if q.URL == "" {
		return out, badRequest("the cache needs a URL, such as http://shop.example/cart")
	}
	e := explanation{s: c.parts.Node.Snapshot(), node: c.parts.Node, out: admin.Explanation{Scope: "none", Route: -1}}
	r, err := e.url(q)
	if err != nil {
		return out, err
	}
	out.Listener, out.Route = e.out.Listener, e.out.Route
	if out.Route < 0 {
		out.Verdict = e.out.Verdict
		return out, nil
	}
	out.Match = e.out.Routes[out.Route-1].Match
	out.CacheExplanation, err = c.parts.Workers.ExplainCache(ctx, queryOf(r))
	return out, err
}
