package clusterlimit

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/quota"
)

func TestALeaseEndsWithoutARenewal(t *testing.T) {
	table, err := quota.Private()
	if err != nil {
		t.Fatal(err)
	}
	defer table.Close()
	var g grantedLeases
	first, second := lease{key: 1 << 40, id: 1}, lease{key: 1 << 40, id: 2}
	for i, step := range []struct {
		record   limitRecord
		at       time.Duration
		rejected bool
	}{
		{first.record(1), 0, false},
		{first.record(renewLease), leaseTime - 1, false},
		{second.record(1), leaseTime, true},
		{second.record(1), 2 * leaseTime, false},
		{first.record(renewLease), 2 * leaseTime, false}, // its node was only slow
		{second.record(releaseLease), 2 * leaseTime, false},
		{second.record(1), 2 * leaseTime, true},
		{first.record(releaseLease), 2 * leaseTime, false},
		{second.record(1), 2 * leaseTime, false},
	} {
		g.expire(table, step.at, false)
		if got := g.apply(table, step.record, step.at) != 0; got != step.rejected {
			t.Errorf("step %d: rejected is %t", i, got)
		}
	}
	g.expire(table, 0, true)
	if len(g.All) != 0 {
		t.Error("a proxy that drains keeps leases")
	}
}
