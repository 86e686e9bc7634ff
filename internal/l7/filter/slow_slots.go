package filter

import (
	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/cpuquota"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// slowSlots limits the calculations of a process off the loop: bcrypt, and signatures with
// large keys. The other half of the cores remains for requests. The queue is fair, so wrong
// credentials delay a valid request by one calculation for each client that sends them.
var slowSlots = fairshare.NewGate(max(1, cpuquota.CPUs()/2), maxWaiting)

// maxWaiting limits the requests that wait for slowSlots. Then the client with the most gets a 503.
const maxWaiting = 128

// acquireSlowSlot waits for one of slowSlots. Without an error, the caller releases it.
func acquireSlowSlot(s *l7.Session) error {
	if err := slowSlots.Acquire(s.Context(), stock.Of(s).ShareOwner()); err != nil {
		return &l7.Error{Status: 503, Reason: lb.Overload, Err: err}
	}
	return nil
}
