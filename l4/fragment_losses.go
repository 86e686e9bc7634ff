package l4

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

const (
	// minOrphans is how many orphaned fragments make a problem. A few also occur when the network loses a first fragment.
	minOrphans = 10
	// orphanMemory is the pause after which orphaned fragments are forgotten.
	orphanMemory = 5 * time.Minute
)

// orphans follows the counter of fragments that arrived without their first one.
type orphans struct {
	isRead       bool
	start, count uint64 // the counter after the last pause, and now
	grewAt       time.Time
}

// areFrequent records a reading of the counter, and reports whether it shows a recent loss.
func (o *orphans) areFrequent(count uint64, now time.Time) bool {
	if !o.isRead || count < o.count {
		*o = orphans{isRead: true, start: count, count: count}
	}
	if now.Sub(o.grewAt) > orphanMemory {
		o.start = o.count
	}
	if count > o.count {
		o.count, o.grewAt = count, now
	}
	return o.count-o.start >= minOrphans
}

// fragmentLosses returns a problem while a node with a UDP service drops orphaned fragments. TCP avoids fragments, so
// on other nodes they are only noise from the Internet.
func (d *Datapath) fragmentLosses() []string {
	isUDP := func(s steering.SteeredService) bool { return s.VIP.Protocol == terms.UDP }
	if d.kernel == nil || !slices.ContainsFunc(d.steering.Services, isUDP) {
		d.upkeep.orphans = orphans{}
		return nil
	}
	sums, err := d.kernel.counters()
	if err != nil || !d.upkeep.orphans.areFrequent(sums[reasonIndex(terms.XDPFragmentOrphan)], time.Now()) {
		return nil
	}
	return []string{"large datagrams are lost, because fragments arrive without their first one (xdp_fragment_orphan), " +
		"as when a router sends them to different nodes; set fragments: hash, or let the router hash all fragments by their addresses"}
}
