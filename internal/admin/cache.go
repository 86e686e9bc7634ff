package admin

import (
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

// Cache describes a node's HTTP cache. The counters include workers that have exited.
type Cache struct {
	Memory         int64          `json:"memory"` // bytes for stored responses; 0 if no route uses the cache
	Used           int64          `json:"used"`   // bytes of Memory in use
	Objects        int64          `json:"objects"`
	EvictedObjects int64          `json:"evicted_objects"`
	EvictedBytes   int64          `json:"evicted_bytes"`
	Traffic        []CacheTraffic `json:"traffic"` // by listener and pool
	Reasons        []CacheReason  `json:"reasons"` // the most frequent one first
}

// CacheTraffic counts the requests from one listener to one pool, on routes with a cache filter. The keys of Requests
// and Bytes are the cache results: "hit", "stale", "refreshed", "joined", "miss" and "pass".
type CacheTraffic struct {
	Listener  string             `json:"listener"`
	Pool      string             `json:"pool"`
	Requests  map[string]float64 `json:"requests"`
	Bytes     map[string]float64 `json:"bytes"`      // response body bytes
	HitRatio  float64            `json:"hit_ratio"`  // share of the requests, 0 to 1, that caused no request to a backend
	ByteRatio float64            `json:"byte_ratio"` // like HitRatio, but counted in bytes
}

// SetRatios derives the two ratios from the counts.
func (t *CacheTraffic) SetRatios() {
	t.HitRatio, t.ByteRatio = savedShare(t.Requests), savedShare(t.Bytes)
}

// savedShare returns the share of the results that caused no request to a backend.
func savedShare(results map[string]float64) float64 {
	all, saved := 0.0, 0.0
	for result, n := range results {
		all += n
		if stats.SavesRequest(result) {
			saved += n
		}
	}
	if all == 0 {
		return 0
	}
	return saved / all
}

// CacheReason counts the requests whose response was not stored for one particular reason.
type CacheReason struct {
	Reason   string  `json:"reason"`
	Requests float64 `json:"requests"`
}

// CacheExplanation is what a request would get from the HTTP cache, and why.
type CacheExplanation struct {
	Listener string `json:"listener,omitempty"`
	Route    int    `json:"route"`           // number of the matching route, from 1; -1 if none matches
	Match    string `json:"match,omitempty"` // condition of the route
	api.CacheExplanation
}
