package proxy

import (
	"context"
	"os"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/quota"
)

// PurgeCache removes stored responses. When it returns, no process that shares the cache serves
// them. It may block for up to 5 s, if thousands of purges are in progress.
func (p *Proxy) PurgeCache(ctx context.Context, c api.CachePurge) error {
	return p.cache.Purge(ctx, c)
}

// PurgesRecorded reports whether the cache's disks have recorded the purges so far. Call it after PurgeCache. A disk
// misses a purge if it is out of use at the time. It then still holds the purged responses, and the cache would serve
// them again after the host restarts.
func (p *Proxy) PurgesRecorded() bool { return p.cache.PurgesRecorded() }

// ExplainCache returns what a request would get from the cache at this moment, and the responses stored for its URL. It
// runs the real request path up to that decision: the route, the edits by filters before the cache, the key and the
// rules. It sends no traffic.
func (p *Proxy) ExplainCache(ctx context.Context, q api.CacheQuery) (api.CacheExplanation, error) {
	return p.cache.Explain(ctx, q)
}

// LimitsMemory returns the memory for the limits that all workers of a node share. It reuses the existing memory file
// that is passed in, if this program can use it. Otherwise it creates new memory.
func LimitsMemory(kept *os.File) (*os.File, error) {
	if kept != nil && quota.Fits(kept) {
		return kept, nil
	}
	return quota.Create()
}

// CacheLayout is the version of the cache's memory layout. Workers with a different version start with an empty cache.
const CacheLayout = cachestore.Layout

// CacheMemory returns the memory that the caches of all workers of a node share. It reuses the existing memory file
// that is passed in, if its size and layout still fit. Otherwise it creates new memory.
func CacheMemory(c *config.Config, kept *os.File) (*os.File, error) {
	return cache.OpenMemory(c, kept)
}

// CacheDisk is an open file listed in cache.disks.
type CacheDisk = cache.Disk

// CacheDisks opens the files listed in cache.disks. failed maps the path of each unusable disk to its error.
func CacheDisks(c *config.Config) (disks []CacheDisk, failed map[string]error) {
	return cache.OpenDisks(c)
}
