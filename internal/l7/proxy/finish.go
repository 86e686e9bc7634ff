package proxy

import (
	"context"
	"fmt"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
)

// logPollInterval is how often Finish checks whether the last Log phases have returned.
const logPollInterval = 10 * time.Millisecond

// Finish lets the program's own code end, after the last connection of a drain. It waits for the Log phases and the Run
// functions until the drain has lasted for the timeout. Options.Stop then gets the same time again, so that a slow
// client cannot use up the time for saving the program's state.
func (p *Proxy) Finish(drainBegan time.Time, timeout time.Duration) {
	deadline := func() time.Time { return time.Now().Add(max(time.Until(drainBegan.Add(timeout)), stopTimeout)) }
	p.awaitLogs(deadline())
	p.filters.stopBy(deadline())
	if p.stopProgram == nil || p.engine.View.Load() == nil {
		return
	}
	timeout = max(timeout, stopTimeout)
	ctx, cancel := context.WithTimeoutCause(context.Background(), timeout,
		fmt.Errorf("it did not return within %v; raise drain.timeout", timeout))
	defer cancel()
	if err := p.call(ctx, "program", "Stop", p.stopProgram); err != nil {
		p.engine.Log.Error("the program's Stop failed", "error", err)
	}
}

// awaitLogs waits for the requests that have outlived their connections in a blocking phase, and still have to log.
func (p *Proxy) awaitLogs(deadline time.Time) {
	select {
	case <-p.Done():
	default:
		return // the drain is overdue, so an event loop is stuck and would not answer
	}
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	for ctx.Err() == nil && len(engine.Gather(ctx, p.engine.Threads, unlogged)) > 0 {
		time.Sleep(logPollInterval)
	}
}

// unlogged returns the names of the filters whose Log phase has not ended for one of the thread's requests.
func unlogged(t *engine.Thread) (names []string) {
	for filters := range t.FiltersInUse() {
		for i := range filters {
			if f := &filters[i]; f.Log != nil && !f.LogOnlyReleases {
				names = append(names, f.Name)
			}
		}
	}
	return names
}
