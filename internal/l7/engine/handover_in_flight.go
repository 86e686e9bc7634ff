package engine

import (
	"github.com/cirque-lb/lb/internal/l7/handover"
	"github.com/cirque-lb/lb/internal/l7/quota"
)

// A request that moves to another process gives up its permits for in_flight, and gets new ones there whatever the limit.
// It does not count while it is in transit. If it counted in both processes instead, a client within its limit could get
// a 429.

// InFlightPermit is an attachment that counts its request against a limit on concurrent requests.
type InFlightPermit interface {
	Attachment
	// InFlight names the limit. It returns false if the request did not get the permit.
	InFlight() (handover.InFlight, bool)
}

// exportInFlight lists the limits against which the request counts.
func (x *Exchange) exportInFlight() (all []handover.InFlight) {
	for i := range x.chain.Filters {
		if keyOf := x.chain.Filters[i].InFlightKey; keyOf != nil {
			if key, holds := keyOf(&x.Session); holds {
				all = append(all, handover.InFlight{Key: key})
			}
		}
	}
	for _, a := range x.attachments {
		if permit, ok := a.(InFlightPermit); ok {
			if limit, holds := permit.InFlight(); holds {
				all = append(all, limit)
			}
		}
	}
	return all
}

func (x *Exchange) importInFlight(all []handover.InFlight) {
	for _, limit := range all {
		if limit.Cluster {
			x.Attach(x.Thread.ResumeLease(limit.Key))
			continue
		}
		table := x.Thread.Engine.Limits
		use, _ := table.Acquire(limit.Key, 0)
		x.Attach(&movedPermit{table, limit.Key, use})
	}
}

// movedPermit counts a moved request against a limit of this node.
type movedPermit struct {
	table *quota.Table
	key   uint64
	use   quota.Use
}

func (p *movedPermit) Release() { p.table.Release(p.use) }

func (p *movedPermit) InFlight() (handover.InFlight, bool) {
	return handover.InFlight{Key: p.key}, true
}
