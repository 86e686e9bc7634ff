package engine

import "time"

// queueing is the part of an Exchange that records its waits for a backend or a pool.
type queueing struct {
	entry      QueueEntry    // the current wait, or the last one
	total      time.Duration // of the waits that have ended
	delayedFor time.Duration // the part of total that connections.wait did not limit; see waitLeft
	abandoned  time.Duration // the long wait during which the client has left, or 0
}

// newQueueEntry returns the room for the entry with which the request joins a queue.
func (x *Exchange) newQueueEntry() *QueueEntry {
	return &x.Thread.spare.queueings.Fill(&x.queueing).entry
}

// queueWait describes the wait of a request whose QueueEntry is in a queue.
func queueWait(limit time.Duration) Wait {
	reject := func(x *Exchange) { x.failAttempt(errorOverloaded(x.queueing.entry.pool)) }
	leave := func(x *Exchange, outcome string) { x.queueing.leave(outcome, x.admission.forRestart) }
	return Wait{For: "queue", ReadsBody: true, Limit: limit, Expired: reject, Ended: leave}
}

func (q *queueing) leave(outcome string, forRestart bool) {
	waited := q.entry.Leave(outcome)
	q.total += waited
	if outcome == outcomeGone && waited >= longQueueTime && !forRestart {
		q.abandoned = waited
	}
	if q.entry.backend == nil && !forRestart && q.entry.pool.Config.Connections.DefaultWait {
		q.delayedFor += waited
	}
}

// IsInQueue reports whether the request waits in the queue of a backend or a pool.
func (x *Exchange) IsInQueue() bool { return x.queueing != nil && x.queueing.entry.Queue != nil }

func (q *queueing) isInPoolQueue() bool { return q != nil && q.entry.isInPoolQueue() }

func (q *queueing) awaitsRestart() bool { return q != nil && q.entry.awaitsRestart() }

// waited returns the total of the waits that have ended.
func (q *queueing) waited() time.Duration {
	if q == nil {
		return 0
	}
	return q.total
}

// abandonedAfter returns the long wait during which the client has left, or 0.
func (q *queueing) abandonedAfter() time.Duration {
	if q == nil {
		return 0
	}
	return q.abandoned
}

// waitLeft returns what the request has left of p's connections.wait. By default, the adaptive limit may hold a request for
// much longer than that. Such a delay does not count, or the request could no longer wait for a backend to restart.
func (q *queueing) waitLeft(p *Pool) time.Duration {
	if q == nil {
		return p.Config.Connections.Wait
	}
	return p.Config.Connections.Wait - (q.total - q.delayedFor)
}

// Reset clears the record for reuse.
func (q *queueing) Reset() { *q = queueing{} }
