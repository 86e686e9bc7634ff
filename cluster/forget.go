package cluster

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/steering"
)

// Forget removes the earlier epochs that have the given digests, and ignores those epochs if peers send them again.
// Each call replaces the previous set of digests. So if an epoch turns out to be needed after all, omit its digest from
// the next call, and the next push/pull restores the epoch.
func (c *Cluster) Forget(digests []uint64) {
	c.update(func(v *view) {
		for _, e := range v.forget(digests) {
			c.event("epoch.removed", fmt.Sprint(e.Counter), "no connection needs it: "+describe(e))
			signal(c.changed)
		}
	})
}

// forget removes the epochs with the given digests, and returns the removed epochs. It never removes the current epoch.
func (v *view) forget(digests []uint64) (dropped []steering.Epoch) {
	v.unwanted = map[uint64]bool{}
	for _, d := range digests {
		v.unwanted[d] = true
	}
	var kept []steering.Epoch // a new slice, because callers may hold the old one
	for i, e := range v.epochs {
		if i > 0 && v.unwanted[e.Digest()] {
			dropped = append(dropped, e)
		} else {
			kept = append(kept, e)
		}
	}
	if dropped != nil {
		v.epochs = kept
		v.forgotten += uint64(len(dropped))
	}
	return dropped
}

// wants reports whether to merge an epoch from a peer.
func (v *view) wants(e steering.Epoch) bool {
	return !v.unwanted[e.Digest()] || e.Compare(v.current()) > 0 ||
		slices.ContainsFunc(v.epochs, func(o steering.Epoch) bool { return equalEpochs(o, e) })
}
