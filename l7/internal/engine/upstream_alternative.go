package engine

import (
	"slices"

	"github.com/cirque-lb/lb/l7/internal/balance"
)

// maxSkipped limits the further picks if the picked backend is full or avoided.
const maxSkipped = 4

// Alternative picks another backend than first, which is full or avoided. It prefers one
// that has room and is reachable, then one that is reachable. If there is none, it
// returns first, and the request waits there.
func (c *poolView) Alternative(options balance.PickOptions, first int) int {
	best := first
	options.Excluded = append(slices.Clone(options.Excluded), first)
	for range maxSkipped {
		i := c.Balancer.Pick(options)
		if i < 0 {
			return best
		}
		if !c.avoided(i) && (c.UsesHash || c.Backends[i].AcceptsAtOnce()) {
			return i
		}
		if c.avoided(best) {
			best = i
		}
		options.Excluded = append(options.Excluded, i)
	}
	if c.avoided(best) {
		return c.anyReachable(&options, best)
	}
	return best
}

// avoided reports whether backend i is avoided, because the last connection failed.
func (c *poolView) avoided(i int) bool { return c.Backends[i].IsAvoided() }

// MaxScanned limits the backends that anyReachable checks. With half of them down, 64 in
// a row are down once in 10^19.
const MaxScanned = 64

// anyReachable returns a reachable backend after several picks of avoided ones, or best
// if it finds none.
func (c *poolView) anyReachable(options *balance.PickOptions, best int) int {
	n := len(c.Backends)
	start := int((options.Random ^ options.Key) % uint64(n))
	for k := range min(n, MaxScanned) {
		if i := (start + k) % n; !c.avoided(i) && c.Candidates[i].Weight > 0 && !slices.Contains(options.Excluded, i) {
			return i
		}
	}
	return best
}
