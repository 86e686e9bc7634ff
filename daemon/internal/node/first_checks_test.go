package node

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
)

func TestTheWaitForTheFirstChecksIsBoundedAndHappensOnce(t *testing.T) {
	now, waiting := time.Unix(1, 0), plan.Desired{AwaitsChecks: true}
	c := firstChecks{pending: true}
	c.follow(plan.Desired{}, now.Add(-time.Hour)) // without workers
	c.follow(waiting, now)
	c.follow(waiting, now.Add(time.Second))
	if !c.mayWait(now.Add(time.Second)) || c.mayWait(now.Add(firstChecksTime)) {
		t.Errorf("a wait from %v lasts until %v", now, c.until)
	}
	c.follow(plan.Desired{Ready: true}, now)
	if c.mayWait(now) {
		t.Error("a node that was ready may wait again")
	}
}
