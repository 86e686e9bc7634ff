package cache

import (
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/stats"
)

// Describe adds the cache result, such as hit or miss, and its reason to the request's telemetry record.
func (r *Reader) Describe(o *telemetry.Record) {
	o.Cache, o.Uncached = r.result, r.reason
	f := &r.fetched
	if f.FirstByte > 0 {
		o.FirstByte = f.FirstByte
	}
	if f.Backend != nil {
		o.Backend, o.Attempts, o.Connect = f.Backend.Address, f.Attempts, f.Connect
	}
}

// Source returns the backend of a response that was fetched and not stored.
func (r *Reader) Source() *engine.Backend {
	if r.reason == httpcache.None {
		return nil
	}
	return r.fetched.Backend
}

// Ended writes the log line of a refresh that no request waited for. Any other fetch appears in the log line of the
// request that caused it.
func (f *fetch) Ended(x *engine.Exchange) {
	if f.background && !f.owner.failed {
		x.WriteLog(func(o *telemetry.Record) {
			o.Client, o.Proxy, o.Cache = netip.AddrPort{}, netip.AddrPort{}, telemetry.CacheRefreshed
		})
	}
}

// fetchResult is the result of a fetch.
type fetchResult uint8

const (
	FetchStored      fetchResult = iota
	fetchConfirmed               // revalidated by a 304
	fetchUncacheable             // a response that may not be stored
	fetchFailed
	fetchResults
)

var fetchResultNames = [fetchResults]string{"stored", "confirmed", "uncacheable", "failed"}

// cacheCounts are the counters of one thread. Any thread may read them.
type cacheCounts struct {
	Fetches [fetchResults]atomic.Uint64
	reasons [32]atomic.Uint64 // by httpcache.Reason
	owners  [ownerResults]atomic.Uint64
	Waiting atomic.Int64 // requests that wait for the head of a response
}

// count adds the result of a fetch to the metrics. It skips fetches from other nodes; see countOwner for those.
func (f *fetch) count(r fetchResult) {
	if f.owner.node == nil {
		f.thread.Counts.Fetches[r].Add(1)
	}
}

// Samples returns the cache metrics, or nil if no route has used the cache.
func (ca *Cache) Samples() []stats.Sample {
	ca.Memory.mu.Lock()
	defer ca.Memory.mu.Unlock()
	if ca.Memory.Store == nil {
		return nil
	}
	var out []stats.Sample
	waiting := int64(0)
	for _, t := range ca.Threads {
		waiting += t.Counts.Waiting.Load()
	}
	out = append(out, stats.Sample{Name: "lbd_cache_waiting_requests", Gauge: true, Value: float64(waiting)})
	for i, name := range fetchResultNames {
		n := uint64(0)
		for _, t := range ca.Threads {
			n += t.Counts.Fetches[i].Load()
		}
		out = append(out, stats.Sample{Name: "lbd_cache_fetches_total", Labels: []string{"result", name}, Value: float64(n)})
	}
	for i, name := range ownerResultNames {
		n := uint64(0)
		for _, t := range ca.Threads {
			n += t.Counts.owners[i].Load()
		}
		if n > 0 {
			out = append(out, stats.Sample{Name: "lbd_cache_owner_requests_total", Labels: []string{"result", name}, Value: float64(n)})
		}
	}
	for _, reason := range httpcache.Reasons() {
		n := uint64(0)
		for _, t := range ca.Threads {
			n += t.Counts.reasons[reason].Load()
		}
		out = append(out, stats.Sample{Name: stats.MetricCacheReasons, Labels: []string{"reason", reason.String()}, Value: float64(n)})
	}
	if v := ca.Threads[0].Engine.View.Load(); v != nil {
		out = append(out, ca.IndexOf(v.Snapshot).unknownFieldSamples(time.Now())...)
	}
	out = append(out, diskSamples(ca.Memory.Store.Disks())...)
	return append(out, memorySamples(ca.Memory.Store.Stats())...)
}

// memorySamples are the metrics of the memory, which all workers share.
func memorySamples(s cachestore.Stats) []stats.Sample {
	memory := func(state string, bytes int64) stats.Sample {
		return stats.Sample{
			Name: stats.MetricCacheMemoryBytes, Labels: []string{"state", state}, Gauge: true, Shared: true, Value: float64(bytes),
		}
	}
	return []stats.Sample{
		memory("free", s.Free), memory("main", s.Main), memory("new", s.Newcomers), memory("retired", s.Retired),
		{Name: stats.MetricCacheObjects, Gauge: true, Shared: true, Value: float64(s.Objects)},
		{Name: stats.MetricCacheEvictedObjects, Shared: true, Value: float64(s.EvictedObjects)},
		{Name: stats.MetricCacheEvictedBytes, Shared: true, Value: float64(s.EvictedBytes)},
		{Name: "lbd_cache_copied_bytes_total", Shared: true, Value: float64(s.CopiedBytes)},
	}
}
