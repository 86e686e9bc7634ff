package l4

import (
	"slices"

	"github.com/cirque-lb/lb/internal/steering"
)

// failoverRows caches the rows with their failover owners added. A failover owner takes the new connections to VIPs
// that this node has withdrawn.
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
		if owner >= 0 { // members starts with the newest epoch's members, in the same order
			a.rows[row] |= uint64(d.local[owner]) << 48
		}
	}
	p.failover = a
	return a.rows
}
