package node

import (
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
)

// firstChecksTime bounds the wait of a starting node for the results without which its pools reject clients.
const firstChecksTime = 10 * time.Second

// firstChecks is the state of that wait. It ends for good when the node is ready, so that no reload takes a node out of service.
// Owned by run.
type firstChecks struct {
	pending bool
	until   time.Time // zero: the node is not waiting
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
