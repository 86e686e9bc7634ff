package cache

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// With cache.share, the nodes of a cluster share one cache. The key of a response selects
// its owner among the nodes. Another node that misses requests the response from the owner,
// and only the owner from the backend:
//
//	client ── Reader ◀── fetch ══ TLS ══ Reader ◀── fetch ── backend
//	          the node that the client uses       the owner
//
// owner.go has the side of the requesting node, owner_serve.go that of the owner.
// An owner requests nothing from other nodes, so no request can circle. If the owner cannot
// respond soon, the requesting node fetches the response itself.

// keySpace returns the part of a cache's keys that is the same for all URLs.
func (c *RouteCache) keySpace(p *engine.Pool) string { return p.Name + "\x00" + c.shape }

// rulesVersion rises if a release stores fewer responses than the previous one, or makes other keys.
// Then it uses no response that a worker, a disk or a node has from the previous release.
const rulesVersion = 2

// rulesOf returns the digest of the settings that decide whether a response is stored, and how long.
func rulesOf(s *stock.CacheSettings) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %d %t %d %d %d", rulesVersion, s.TTL, s.Heuristic, s.StaleRevalidate, s.StaleError, s.MaxObject))
	return hex.EncodeToString(sum[:8])
}

// nodeRouteKey selects the route for the request of another node. Routes with the same keys can have
// different rules: with the ttl of a route for images, an owner would store the pages of users.
type nodeRouteKey struct{ Space, rules string }

// routesForNodes returns the caches for requests of other nodes.
func (x *index) routesForNodes() map[nodeRouteKey]nodeRoute {
	all := map[nodeRouteKey]nodeRoute{}
	for r, c := range x.all {
		own := &RouteCache{
			service: c.service, settings: c.settings, policy: c.policy, partial: c.partial, Store: c.Store, limit: c.limit,
			shape: c.shape, inner: c.inner, forNodes: true,
		}
		for _, s := range r.Splits {
			key := nodeRouteKey{c.keySpace(s.Pool), c.rules}
			if _, known := all[key]; !known {
				all[key] = nodeRoute{r, s.Pool, own}
			}
		}
	}
	return all
}

// nodeRoute is a route whose cache serves other nodes, and the pool of the response.
type nodeRoute struct {
	route *engine.Route
	pool  *engine.Pool
	cache *RouteCache
}
