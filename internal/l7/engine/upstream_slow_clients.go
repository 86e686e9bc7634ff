package engine

import "time"

// A backend with few workers looks slow while slow clients occupy them. To name the true cause in the status, each
// sweep counts whom the long attempts of each pool are waiting for.

// waitCounts is described in stats.Overload.
type waitCounts struct{ slowClients, unanswered int }

// waitsForClient reports whether the attempt can continue only when the client sends or reads.
func (x *Exchange) waitsForClient() bool {
	return x.responsePaused && !x.throttle.isWaiting() || x.wait == waitRequestBody && !x.body.isPaused() && !x.allowsSilence()
}

// countWait adds an attempt to the counts of its pool, if it has lasted for a second. byPool may be nil.
func (x *Exchange) countWait(byPool map[string]waitCounts) map[string]waitCounts {
	if x.load.backend == nil || x.response.isTunnel() || x.suspension != nil || x.Thread.Loop.Now()-x.attemptedAt < time.Second {
		return byPool
	}
	pool := x.Backend.Pool.Name
	counts := byPool[pool]
	isLongPoll := x.load.isWaiting && x.Backend.Load.Stats.IsOvertaken(x.load.ticket)
	switch {
	case x.waitsForClient():
		counts.slowClients++
	case !x.load.hasHead && !isLongPoll:
		counts.unanswered++
	default:
		return byPool
	}
	if byPool == nil {
		byPool = map[string]waitCounts{}
	}
	byPool[pool] = counts
	return byPool
}

// waitsOf adds up the last sweeps of all threads.
func (en *Engine) waitsOf(pool string) (slowClients, unanswered int) {
	for _, t := range en.Threads {
		byPool, _ := t.waits.Load().(map[string]waitCounts)
		slowClients += byPool[pool].slowClients
		unanswered += byPool[pool].unanswered
	}
	return slowClients, unanswered
}
