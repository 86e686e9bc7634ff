package l4

import (
	"slices"

	"github.com/cirque-lb/lb/internal/steering"
)

// failoverRows are the rows with their failover owners, which take the new connections of
// VIPs that this node withdrew.
type failoverRows struct {
	of     *derivation
	to     []string
	owners []int16 // by row: index into the members of the derivation, -1: none
	rows   []uint64
}

func (p *planner) withFailoverOwners(s steering.Steering, d *derivation) []uint64 {
	if p.failover != nil && p.failover.of == d && slices.Equal(p.failover.to, s.FailoverTo) {
		return p.failover.rows
	}
	newest := slices.Clone(s.Epochs[0].Members)
	for i, m := range newest {
		if m.Name == s.Self || p.otherVersion(m) || !slices.Contains(s.FailoverTo, m.Name) {
			newest[i].Weight = 0
		}
	}
	a := &failoverRows{of: d, to: slices.Clone(s.FailoverTo), owners: Owners(newest), rows: slices.Clone(d.rows)}
	for row, owner := range a.owners {
		if owner >= 0 { // members begins with those of the newest epoch, in their order
			a.rows[row] |= uint64(d.local[owner]) << 48
		}
	}
	p.failover = a
	return a.rows
}

// failoverOwner returns the member that takes the new connections of a withdrawn VIP in a
// row. It returns false if there is none, or the VIP is not withdrawn.
func (p *planner) failoverOwner(s steering.Steering, v *steering.VIP, row int) (steering.Member, bool) {
	if v == nil || p.failover == nil || !slices.Contains(s.Withdrawn, *v) || p.failover.owners[row] < 0 {
		return steering.Member{}, false
	}
	return p.failover.of.members[p.failover.owners[row]], true
}
