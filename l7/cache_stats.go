package l7

import (
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/cachestore"
	"github.com/cirque-lb/lb/l7/internal/httpcache"
)

// fetchNote has the data of a fetch for the log line of the request that caused it.
type fetchNote struct {
	backend            *builtBackend
	attempts           int
	connect, firstByte time.Duration
}

func (f *cacheFetch) note() fetchNote {
	y := f.x
	n := fetchNote{backend: y.backend, attempts: y.session.Attempt}
	if y.requestSentAt > y.attemptedAt && !y.connectionReused {
		n.connect = y.requestSentAt - y.attemptedAt
	}
	if y.respondedAt > y.requestSentAt {
		n.firstByte = y.respondedAt - y.requestSentAt
	}
	return n
}

// describe adds the result and the reason of the cache to the outcome of a request.
func (r *cacheReader) describe(o *outcome) {
	o.cache, o.uncached = r.result, r.reason
	if r.fetched.firstByte > 0 {
		o.firstByte = r.fetched.firstByte
	}
	if r.reason != httpcache.None {
		r.x.thread.cache.counts.reasons[r.reason].Add(1)
	}
}

// record writes the log line of a refresh that no request waited for. Other fetches are in
// the line of the request that caused them.
func (f *cacheFetch) record() {
	log := f.thread.proxy.access
	if !f.background || log == nil || f.owner.failed {
		return
	}
	var o outcome
	f.x.fillStats(&o)
	f.x.fillLogFields(&o)
	o.client, o.proxy, o.cache = netip.AddrPort{}, netip.AddrPort{}, cacheRefreshed
	log.record(f.thread.index, &o)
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
		f.thread.cache.counts.fetches[r].Add(1)
	}
}

// cacheSamples returns the metrics of the cache, none if no route has had one.
func (p *Proxy) cacheSamples() []stats.Sample {
	p.cache.mu.Lock()
	defer p.cache.mu.Unlock()
	if p.cache.store == nil {
		return nil
	}
	out := p.cachedSamples()
	waiting := int64(0)
	for _, t := range p.threads {
		waiting += t.cache.counts.waiting.Load()
	}
	out = append(out, stats.Sample{Name: "lbd_cache_waiting_requests", Gauge: true, Value: float64(waiting)})
	for i, name := range fetchResultNames {
		n := uint64(0)
		for _, t := range p.threads {
			n += t.cache.counts.fetches[i].Load()
		}
		out = append(out, stats.Sample{Name: "lbd_cache_fetches_total", Labels: []string{"result", name}, Value: float64(n)})
	}
	for i, name := range ownerResultNames {
		n := uint64(0)
		for _, t := range p.threads {
			n += t.cache.counts.owners[i].Load()
		}
		if n > 0 {
			out = append(out, stats.Sample{Name: "lbd_cache_owner_requests_total", Labels: []string{"result", name}, Value: float64(n)})
		}
	}
	for _, reason := range httpcache.Reasons() {
		n := uint64(0)
		for _, t := range p.threads {
			n += t.cache.counts.reasons[reason].Load()
		}
		out = append(out, stats.Sample{Name: "lbd_cache_reasons_total", Labels: []string{"reason", reason.String()}, Value: float64(n)})
	}
	out = append(out, diskSamples(p.cache.store.Disks())...)
	return append(out, memorySamples(p.cache.store.Stats())...)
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

// cachedSamples counts the requests on routes with a cache.
func (p *Proxy) cachedSamples() []stats.Sample {
	type sum [cacheResults]struct{ requests, bytes uint64 }
	sums := map[seriesKey]*sum{}
	for _, t := range p.threads {
		t.tally.mu.Lock()
		for key, s := range t.tally.series {
			for i := range s.cached {
				if n := s.cached[i].requests.Load(); n > 0 {
					one := &entry(sums, key)[i]
					one.requests += n
					one.bytes += s.cached[i].bytes.Load()
				}
			}
		}
		t.tally.mu.Unlock()
	}
	var requests, bytes []stats.Sample
	for _, key := range slices.SortedFunc(maps.Keys(sums), compareSeries) {
		for i, n := range sums[key] {
			if n.requests == 0 {
				continue
			}
			labels := []string{"listener", key.listener, "pool", key.pool, "result", cacheResultNames[i]}
			requests = append(requests, stats.Sample{Name: "lbd_cache_requests_total", Labels: labels, Value: float64(n.requests)})
			bytes = append(bytes, stats.Sample{Name: "lbd_cache_response_bytes_total", Labels: labels, Value: float64(n.bytes)})
		}
	}
	return append(requests, bytes...)
}
