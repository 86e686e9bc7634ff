package l4

import (
	"slices"

	"github.com/cirque-lb/lb/internal/steering"
)

// failoverRows caches the result of withFailoverOwners. When this node withdraws a VIP, other nodes must take the VIP's
// new connections. So each row names one extra node for that purpose, called its failover owner.
type failoverRows struct {
	derivedFrom *derivation
	to          []string
	rows        []uint64
}

func (p *planner) withFailoverOwners(s steering.Steering, d *derivation) []uint64 {
	if p.failover != nil && p.failover.derivedFrom == d && slices.Equal(p.failover.to, s.FailoverTo) {
		return p.failover.rows
	}
	newest := slices.Clone(s.Epochs[0].Members)
	for i, m := range newest {
		if m.Name == s.Self || p.otherVersion(m) || !slices.Contains(s.FailoverTo, m.Name) {
			newest[i].Weight, newest[i].Trial = 0, 0
		}
	}
	a := &failoverRows{derivedFrom: d, to: slices.Clone(s.FailoverTo), rows: slices.Clone(d.rows)}
	for row, owner := range Owners(newest) {
		// The owner's index is valid in d.local too, because d.local lists the newest epoch's members first, in the
		// same order.
		if owner >= 0 {
			a.rows[row] |= uint64(d.local[owner]) << 48
		}
	}
	p.failover = a
	return a.rows
}
