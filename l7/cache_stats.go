package l7

import (
	"net/netip"
	"sync/atomic"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/cachestore"
	"github.com/cirque-lb/lb/l7/internal/httpcache"
)

// describe adds the result and the reason of the cache to the outcome of a request.
func (r *cacheReader) describe(o *outcome) {
	o.cache, o.uncached = r.result, r.reason
	f := &r.fetched
	if f.firstByte > 0 {
		o.firstByte = f.firstByte
	}
	if f.backend != nil {
		o.backend, o.attempts, o.connect = f.backend.Address(), f.attempts, f.connect
	}
}

// source returns the backend of a response that was fetched and not stored.
func (r *cacheReader) source() *builtBackend {
	if r.reason == httpcache.None {
		return nil
	}
	return r.fetched.backend
}

// ended writes the log line of a refresh that no request waited for. Other fetches are in the line of the request that
// caused them.
func (f *cacheFetch) ended(x *exchange) {
	if f.background && !f.owner.failed {
		x.writeLog(func(o *outcome) { o.client, o.proxy, o.cache = netip.AddrPort{}, netip.AddrPort{}, cacheRefreshed })
	}
}

// fetchResult is the result of a fetch.
type fetchResult uint8

const (
	fetchStored      fetchResult = iota
	fetchConfirmed               // by a 304
	fetchUncacheable             // a response that may not be stored
	fetchFailed
	fetchResults
)

var fetchResultNames = [fetchResults]string{"stored", "confirmed", "uncacheable", "failed"}

// cacheCounts are the counters of one thread. Any thread may read them.
type cacheCounts struct {
	fetches [fetchResults]atomic.Uint64
	reasons [32]atomic.Uint64 // by httpcache.Reason
	owners  [ownerResults]atomic.Uint64
	waiting atomic.Int64 // requests that wait for the head of a response
}

// count counts a fetch from the backend. countOwner counts the others.
func (f *cacheFetch) count(r fetchResult) {
	if f.owner.node == nil {
		f.thread.counts.fetches[r].Add(1)
	}
}

// cacheSamples returns the metrics of the cache, none if no route has had one.
func (p *httpCache) cacheSamples() []stats.Sample {
	p.memory.mu.Lock()
	defer p.memory.mu.Unlock()
	if p.memory.store == nil {
		return nil
	}
	var out []stats.Sample
	waiting := int64(0)
	for _, t := range p.threads {
		waiting += t.counts.waiting.Load()
	}
	out = append(out, stats.Sample{Name: "lbd_cache_waiting_requests", Gauge: true, Value: float64(waiting)})
	for i, name := range fetchResultNames {
		n := uint64(0)
		for _, t := range p.threads {
			n += t.counts.fetches[i].Load()
		}
		out = append(out, stats.Sample{Name: "lbd_cache_fetches_total", Labels: []string{"result", name}, Value: float64(n)})
	}
	for i, name := range ownerResultNames {
		n := uint64(0)
		for _, t := range p.threads {
			n += t.counts.owners[i].Load()
		}
		if n > 0 {
			out = append(out, stats.Sample{Name: "lbd_cache_owner_requests_total", Labels: []string{"result", name}, Value: float64(n)})
		}
	}
	for _, reason := range httpcache.Reasons() {
		n := uint64(0)
		for _, t := range p.threads {
			n += t.counts.reasons[reason].Load()
		}
		out = append(out, stats.Sample{Name: "lbd_cache_reasons_total", Labels: []string{"reason", reason.String()}, Value: float64(n)})
	}
	out = append(out, diskSamples(p.memory.store.Disks())...)
	return append(out, memorySamples(p.memory.store.Stats())...)
}

// memorySamples are the metrics of the memory, which all workers share.
func memorySamples(s cachestore.Stats) []stats.Sample {
	memory := func(state string, bytes int64) stats.Sample {
		return stats.Sample{Name: "lbd_cache_memory_bytes", Labels: []string{"state", state}, Gauge: true, Shared: true, Value: float64(bytes)}
	}
	return []stats.Sample{
		memory("free", s.Free), memory("main", s.Main), memory("new", s.Newcomers), memory("retired", s.Retired),
		{Name: "lbd_cache_objects", Gauge: true, Shared: true, Value: float64(s.Objects)},
		{Name: "lbd_cache_evicted_objects_total", Shared: true, Value: float64(s.EvictedObjects)},
		{Name: "lbd_cache_evicted_bytes_total", Shared: true, Value: float64(s.EvictedBytes)},
		{Name: "lbd_cache_copied_bytes_total", Shared: true, Value: float64(s.CopiedBytes)},
	}
}
