package cache

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// With cache.share, the nodes of a cluster share one cache. The key of a response selects one node as its owner. After
// a miss, any other node requests the response from the owner. Only the owner requests it from the backend:
//
//	client ── Reader ◀── fetch ══ TLS ══ Reader ◀── fetch ── backend
//	          the node that the client uses       the owner
//
// owner.go implements the requesting node, and owner_serve.go the owner. An owner never asks other nodes, so requests
// cannot loop. If the owner cannot respond soon, the requesting node fetches the response itself.

// keySpace returns the part of a cache's keys that is the same for all URLs.
func (c *RouteCache) keySpace(s *engine.Snapshot, p *engine.Pool) string {
	return string(c.appendKeySpace(nil, s, p))
}

func (c *RouteCache) appendKeySpace(dst []byte, s *engine.Snapshot, p *engine.Pool) []byte {
	dst = append(append(dst, p.Name...), 0)
	return append(append(dst, c.shape...), s.ReservedDigest(p.Name)...)
}

// rulesVersion must be incremented when a release stores fewer kinds of responses than the previous one, or builds keys
// differently. The new release then ignores all responses that a worker, a disk or another node kept from the old one.
const rulesVersion = 4

// rulesOf returns the digest of the settings that decide whether a response is stored, and how long.
func rulesOf(s *stock.CacheSettings) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %d %t %d %d %d",
		rulesVersion, s.TTL, s.Heuristic, s.StaleRevalidate, s.StaleError, s.MaxObject))
	return hex.EncodeToString(sum[:8])
}

// nodeRouteKey selects the route that serves a request from another node. The cache key is not enough for that, because
// two routes can share keys but have different rules for what to store. For example, the owner might pick a route for
// images to fetch a private page, and that route's ttl would get the page stored. So nodeRouteKey also holds a digest
// of the rules (rulesOf).
type nodeRouteKey struct{ Space, rules string }

// routesForNodes builds the table that selects a route and a cache for requests from other nodes.
func (x *index) routesForNodes() map[nodeRouteKey]nodeRoute {
	all := map[nodeRouteKey]nodeRoute{}
	for r, c := range x.all {
		own := &RouteCache{
			service: c.service, settings: c.settings, policy: c.policy, partial: c.partial, Store: c.Store, limit: c.limit,
			shape: c.shape, inner: c.inner, forNodes: true,
		}
		for _, s := range r.Splits {
			key := nodeRouteKey{c.keySpace(x.snapshot, s.Pool), c.rules}
			if _, known := all[key]; !known {
				all[key] = nodeRoute{r, s.Pool, own}
			}
		}
	}
	return all
}

// nodeRoute is the route, pool and cache that serve a request from another node.
type nodeRoute struct {
	route *engine.Route
	pool  *engine.Pool
	cache *RouteCache
}
