package node

import (
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
)

// firstChecksTime limits how long a starting node waits for the first health check results. The node waits because its
// pools would reject clients without those results.
const firstChecksTime = 10 * time.Second

// firstChecks tracks a starting node's wait for its first health check results. The wait ends permanently once the node
// is ready, so a reload never takes a node out of service. Owned by the loop in Node.Run.
type firstChecks struct {
	pending bool
	until   time.Time // zero while the node is not waiting
}

func (c *firstChecks) mayWait(now time.Time) bool {
	return c.pending && (c.until.IsZero() || now.Before(c.until))
}

func (c *firstChecks) follow(d plan.Desired, now time.Time) {
	switch {
	case d.Ready || !c.mayWait(now):
		*c = firstChecks{}
	case d.AwaitsChecks && c.until.IsZero():
		c.until = now.Add(firstChecksTime)
	}
}
