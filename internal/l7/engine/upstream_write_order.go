package engine

import (
	"cmp"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// A restart gathers writes that a client has sent seconds apart. If they were released together, they would race on
// separate backend connections, and an older version could win. So the held writes of one client connection go one at a
// time, and its new writes wait behind them.

const (
	// serialTime is how long, after a restart, each write waits for the response to the previous one. From then on it
	// waits only until the previous one was sent, so that long polls and streams do not block their connection.
	serialTime = time.Second
	// turnGrace is how much longer than connections.wait a write may wait for earlier ones. The backend may return at
	// the last moment.
	turnGrace = 2 * serialTime
)

// writeQueue holds one connection's writes to one pool, in the order of their arrival. Only the first may proceed. An
// exchange and its queue point to each other until leaveWriteQueue.
type writeQueue struct {
	thread      *Thread
	key         writeQueueKey
	writes      []*Exchange
	serialUntil time.Duration // loop time; 0 until a write has been sent
	timer       loop.Timer
}

type writeQueueKey struct {
	client fairshare.Client
	pool   string
}

// awaitEarlierWrites reports whether the request has to wait for held writes of its connection, and if so queues it.
func (x *Exchange) awaitEarlierWrites() bool {
	if len(x.Thread.writeQueues) == 0 || !x.isMultiplexedWrite() {
		return false
	}
	p := cmp.Or(x.history.fellBackFrom, x.Pool())
	longest := p.Config.Connections.Wait
	if q := x.Thread.writeQueues[x.writeQueueKey(p)]; q != nil && !q.isOverdue(longest) {
		q.add(x)
	}
	if x.writeQueue == nil || x.writeQueue.writes[0] == x {
		return false
	}
	x.admission.returnPermit(x.Thread.Loop)
	x.hold(p, max(0, x.queueing.waitLeft(p)+turnGrace), forEarlierWrite)
	return true
}

// isMultiplexedWrite reports whether the request is a write that others of its connection could overtake.
func (x *Exchange) isMultiplexedWrite() bool {
	return x.isWrite() && x.Session.Request.Version >= l7.HTTP20 && x.kind == KindClient
}

func (x *Exchange) isWrite() bool {
	method := x.Session.Request.Method
	return method != "GET" && method != "HEAD" && method != "OPTIONS" && method != "QUERY"
}

// keepsOrder reports whether the request stays behind those of its connection even in an overload. gRPC calls do not:
// all of them are POSTs, and often share one connection, so the newest could never go first.
func (x *Exchange) keepsOrder() bool { return x.isMultiplexedWrite() && !x.allowsSilence() }

func (x *Exchange) writeQueueKey(p *Pool) writeQueueKey {
	return writeQueueKey{stock.Of(&x.Session).ShareOwner(), p.Name}
}

// joinWriteQueue records the place of a write that is about to wait for p's backends to restart.
func (x *Exchange) joinWriteQueue(p *Pool) {
	t, key := x.Thread, x.writeQueueKey(p)
	if x.writeQueue == nil {
		if t.writeQueues[key] == nil {
			t.writeQueues[key] = &writeQueue{thread: t, key: key}
		}
		t.writeQueues[key].add(x)
	}
	x.writeQueue.serialUntil = 0
}

// leaveWriteQueue lets the next write proceed, if the request is in a writeQueue.
func (x *Exchange) leaveWriteQueue() {
	if q := x.writeQueue; q != nil {
		q.remove(x)
		x.Thread.Loop.Post(q.advance)
	}
}

// isOverdue reports whether the restart is so long over that new writes no longer join q. A client that writes faster
// than q empties would otherwise be slowed down forever.
func (q *writeQueue) isOverdue(after time.Duration) bool {
	return q.serialUntil != 0 && q.thread.Loop.Now() > q.serialUntil+after
}

func (q *writeQueue) add(x *Exchange) {
	if x.writeQueue == nil {
		x.writeQueue, q.writes = q, slices.Insert(q.writes, q.position(x), x)
	}
}

func (q *writeQueue) remove(x *Exchange) {
	i := q.position(x)
	x.writeQueue, q.writes = nil, slices.Delete(q.writes, i, i+1)
	if len(q.writes) == 0 {
		q.thread.Loop.Stop(&q.timer)
		delete(q.thread.writeQueues, q.key)
	}
}

func (q *writeQueue) position(x *Exchange) int {
	i, _ := slices.BinarySearchFunc(q.writes, x, func(a, b *Exchange) int { return cmp.Compare(a.arrival, b.arrival) })
	return i
}

// noteSent records that one of the writes has reached a backend.
func (q *writeQueue) noteSent() {
	q.serialUntil = cmp.Or(q.serialUntil, q.thread.Loop.Now()+serialTime)
	q.thread.Loop.Post(q.advance)
}

// advance starts the writes whose turn has come.
func (q *writeQueue) advance() {
	for l := q.thread.Loop; len(q.writes) > 0; {
		switch x := q.writes[0]; {
		case x.IsInQueue() && x.queueing.entry.cause() == forEarlierWrite:
			x.queued.resume(OutcomeServed, (*Exchange).attempt)
		case !x.requestHeadSent:
			return
		case l.Now() < q.serialUntil:
			l.Set(&q.timer, q.serialUntil-l.Now(), q)
			return
		default:
			q.remove(x)
		}
	}
}

// Expired implements loop.Expirer.
func (q *writeQueue) Expired(*loop.Timer) { q.advance() }
