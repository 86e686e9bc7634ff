package supervisor

import (
	"github.com/cirque-lb/lb/internal/l7/proxy"
)

// setLimits passes the previous worker set's shared rate limit memory on to a new set.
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
