package fairshare

import (
	"net/netip"
	"time"
)

// Queue is a queue in which clients take turns. It rotates among networks, and within each network among connections.
// Each connection's entries keep their order. A client gets only one entry per turn, so it cannot hold up the others by
// queueing many.
//
// The zero value is an empty queue. It must not be copied, and is not safe for concurrent use. All methods but Add take
// constant time.
type Queue[T any] struct {
	root        node[T]
	networks    map[netip.Addr]*node[T]
	connections map[Client]*node[T]
	free        []*node[T]
}

// Entry is an element of a Queue.
type Entry[T any] struct {
	Value T
	node  node[T]
}

// node is the root, a network, a connection or an entry. Its children form a ring.
type node[T any] struct {
	parent, first, next, prev *node[T]

	entries int           // number of entries in the subtree
	since   time.Duration // when this node moved to the back of its parent's ring
	client  Client
	entry   *Entry[T]
}

// maxFree bounds the nodes that a queue keeps for reuse.
const maxFree = 256

// Push adds e, which must not be in any queue. The time `now` may come from any clock: the queue only stores it, so
// that the Turn method can return it.
func (q *Queue[T]) Push(e *Entry[T], c Client, now time.Duration) {
	if q.networks == nil {
		q.networks, q.connections = map[netip.Addr]*node[T]{}, map[Client]*node[T]{}
	}
	connection := q.connections[c]
	if connection == nil {
		network := q.networks[c.Network]
		if network == nil {
			network = q.newNode(&q.root, c, now)
			q.networks[c.Network] = network
		}
		connection = q.newNode(network, c, now)
		q.connections[c] = connection
	}
	e.node = node[T]{client: c, entry: e}
	connection.append(&e.node, now)
	for n := &e.node; n != nil; n = n.parent {
		n.entries++
	}
}

// PushFront is like Push, for a queue that serves the newest entries first. It puts e ahead of the other entries from
// its network. The network itself moves ahead of the other networks only if it has few entries, so a client gains
// nothing by adding many.
func (q *Queue[T]) PushFront(e *Entry[T], c Client, now time.Duration) {
	const few = 8
	q.Push(e, c, now)
	connection := e.node.parent
	e.node.moveToFront(now)
	connection.moveToFront(now)
	if network := connection.parent; network.entries <= few {
		network.moveToFront(now)
	}
}

func (n *node[T]) moveToFront(now time.Duration) {
	parent := n.parent
	n.unlink()
	parent.append(n, now)
	parent.first = n
}

// Add adds a value and returns its entry. If the queue then exceeds limit, Add drops the newest entry of the client
// that has the most entries, and returns that too. It may be the entry just added. If nothing was dropped, the second
// result is nil.
func (q *Queue[T]) Add(value T, c Client, limit int) (added, dropped *Entry[T]) {
	added = &Entry[T]{Value: value}
	q.Push(added, c, 0)
	if q.Len() <= limit {
		return added, nil
	}
	own := added.node.parent
	network := own.parent.largestSibling()
	if network != own.parent {
		own = network.first.prev
	}
	dropped = own.largestSibling().first.prev.entry
	q.Remove(dropped)
	return added, dropped
}

// First returns the entry that Pop returns next, or nil if the queue is empty.
func (q *Queue[T]) First() *Entry[T] {
	if q.Len() == 0 {
		return nil
	}
	return q.root.first.first.first.entry
}

// Pop removes and returns the first entry, and moves its client to the back of the round. It returns nil if the queue
// is empty.
func (q *Queue[T]) Pop(now time.Duration) *Entry[T] {
	e := q.First()
	if e == nil {
		return nil
	}
	for n := e.node.parent; n != &q.root; n = n.parent {
		n.parent.first, n.since = n.next, now
	}
	q.Remove(e)
	return e
}

// Turn returns the times at which the first entry's network and connection began to wait for their turn. A caller with
// several queues compares them by these times. The queue must not be empty.
func (q *Queue[T]) Turn() (network, connection time.Duration) {
	return q.root.first.since, q.root.first.first.since
}

// Remove removes an entry, unless it has left the queue already.
func (q *Queue[T]) Remove(e *Entry[T]) {
	connection := e.node.parent
	if connection == nil {
		return
	}
	network := connection.parent
	for n := &e.node; n != nil; n = n.parent {
		n.entries--
	}
	e.node.unlink()
	if connection.entries == 0 {
		delete(q.connections, connection.client)
		q.recycle(connection)
	}
	if network.entries == 0 {
		delete(q.networks, network.client.Network)
		q.recycle(network)
	}
}

// Len returns the number of entries.
func (q *Queue[T]) Len() int { return q.root.entries }

// LenOf returns the number of entries that a network has.
func (q *Queue[T]) LenOf(network netip.Addr) int {
	if n := q.networks[network]; n != nil {
		return n.entries
	}
	return 0
}

// Networks returns the number of networks with entries.
func (q *Queue[T]) Networks() int { return len(q.networks) }

// Client returns the client that added the entry.
func (e *Entry[T]) Client() Client { return e.node.client }

func (q *Queue[T]) newNode(parent *node[T], c Client, now time.Duration) (n *node[T]) {
	if last := len(q.free) - 1; last >= 0 {
		n, q.free = q.free[last], q.free[:last]
	} else {
		n = new(node[T])
	}
	n.client = c
	parent.append(n, now)
	return n
}

func (q *Queue[T]) recycle(n *node[T]) {
	n.unlink()
	if len(q.free) < maxFree {
		n.client = Client{}
		q.free = append(q.free, n)
	}
}

func (n *node[T]) append(child *node[T], now time.Duration) {
	child.parent, child.since = n, now
	if n.first == nil {
		n.first, child.next, child.prev = child, child, child
		return
	}
	child.next, child.prev = n.first, n.first.prev
	child.prev.next, child.next.prev = child, child
}

func (n *node[T]) unlink() {
	n.prev.next, n.next.prev = n.next, n.prev
	switch {
	case n.next == n:
		n.parent.first = nil
	case n.parent.first == n:
		n.parent.first = n.next
	}
	n.parent, n.next, n.prev = nil, nil, nil
}

// largestSibling returns whichever of n and its siblings has the most entries. n wins a tie.
func (n *node[T]) largestSibling() *node[T] {
	largest := n
	for other := n.prev; other != n; other = other.prev {
		if other.entries > largest.entries {
			largest = other
		}
	}
	return largest
}
