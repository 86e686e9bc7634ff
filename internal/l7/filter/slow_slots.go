package filter

import (
	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/cpuquota"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// slowSlots limits how many expensive calculations a process runs at once, such as bcrypt or signatures with large
// keys. They run outside the event loop and may use half of the cores, which leaves the other half for requests.
//
// Waiting clients take turns. So a client that sends many wrong passwords delays another client's request by only one
// calculation.
var slowSlots = fairshare.NewGate(max(1, cpuquota.CPUs()/2), maxWaiting)

// maxWaiting limits the requests that wait for slowSlots. When it is reached, the client with the most waiting requests
// gets a 503.
const maxWaiting = 128

// acquireSlowSlot waits for one of slowSlots. If it succeeds, the caller must release the slot.
func acquireSlowSlot(s *l7.Session) error {
	if err := slowSlots.Acquire(s.Context(), stock.Of(s).ShareOwner()); err != nil {
		return &l7.Error{Status: 503, Reason: lb.Overload, Err: err}
	}
	return nil
}
