package supervisor

import (
	"github.com/cirque-lb/lb/internal/l7/proxy"
)

// setLimits gives a new worker set the shared memory for rate limits that the previous set used.
func (sv *Supervisor) setLimits(set *workerSet) error {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	memory, err := proxy.LimitsMemory(sv.limits)
	if err != nil {
		return err
	}
	sv.limits, set.limits = memory, memory
	return nil
}
