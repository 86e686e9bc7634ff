package l7

import (
	"context"
	"os"
	"time"

	"github.com/cirque-lb/lb/l7/internal/quota"
)

// LimitsMemory returns the memory for the limits that all workers of a node share. It returns kept
// if this program can use it, and otherwise creates new memory.
func LimitsMemory(kept *os.File) (*os.File, error) {
	if kept != nil && quota.Fits(kept) {
		return kept, nil
	}
	return quota.Create()
}

// openLimits opens the shared memory. The proxy gets one of its own if there is none, or if the
// supervisor belongs to a version with another layout.
func (p *Proxy) openLimits(shared *os.File) (err error) {
	if shared != nil {
		if p.limits, err = quota.Open(shared); err == nil {
			return nil
		}
		p.log.Warn("limits apply to each worker separately until the next upgrade", "err", err)
	}
	p.limits, err = quota.Private()
	return err
}

// collectEvery is how soon the uses of a killed process end.
const collectEvery = time.Second

// collectLimits ends the uses of killed processes and the leases of dead nodes until ctx ends.
func (p *Proxy) collectLimits(ctx context.Context) {
	tick := time.NewTicker(collectEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			p.limits.Collect()
			p.expireLeases()
		}
	}
}
