package fairshare

import "time"

// Backlog is a Queue that notices when it has stopped absorbing a burst, and only adds delay. As in CoDel (RFC 8289),
// the sign is a "standing" queue, which never empties. All times passed to a Backlog must come from one clock.
//
// The zero value is an empty backlog. It must not be copied, and is not safe for concurrent use.
type Backlog[T any] struct {
	queue Queue[T]

	isStanding bool          // an entry has waited for standingAfter, and the queue has not been empty since
	since      time.Duration // start of the current counting period, which lasts about shortWait
	served     int           // entries popped in that period
	lastServed int           // value of served in the previous period
}

const (
	standingAfter = time.Second
	shortWait     = 500 * time.Millisecond
)

// Add is like Queue.Add.
func (b *Backlog[T]) Add(value T, c Client, limit int, now time.Duration) (added, dropped *Entry[T]) {
	b.isStanding = b.isStanding && b.Len() > 0
	added, dropped = b.queue.Add(value, c, limit)
	added.node.since = now
	return added, dropped
}

// Pop is like Queue.Pop.
func (b *Backlog[T]) Pop(now time.Duration) *Entry[T] {
	next := b.queue.Pop(0)
	if next == nil {
		return nil
	}
	if now-b.since >= shortWait {
		b.since, b.lastServed, b.served = now, b.served, 0
	}
	b.served++
	b.isStanding = b.isStanding || now-next.node.since >= standingAfter
	return next
}

// IsCongested reports whether c should give up instead of waiting. It should if the queue has been standing for a
// second and c's estimated wait is over half a second. Clients take turns, so the estimate assumes that c waits behind
// its own entries plus one from each other client.
func (b *Backlog[T]) IsCongested(c Client) bool {
	return b.isStanding && b.queue.ahead(c.Network) > max(b.served, b.lastServed)
}

// Remove removes an entry, unless it has left the backlog already.
func (b *Backlog[T]) Remove(e *Entry[T]) { b.queue.Remove(e) }

// Len returns the number of entries.
func (b *Backlog[T]) Len() int { return b.queue.Len() }
