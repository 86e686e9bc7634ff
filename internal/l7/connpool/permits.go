package connpool

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/l7/quota"
)

// This file applies a backend's limit across all of a node's worker processes.
//
// Each process has a local counter, for example of its requests at a backend. A Permits value copies that counter into
// shared memory, where the counters of all processes add up. The limit applies to the sum, so a single process may use
// all the permits.
//
// Processes cannot wake each other, so a process with waiting clients polls for a free permit. If it holds less than an
// equal share, it also marks itself as starved. When other processes free a permit, they then leave it for the starved
// process. quota.Table.Collect releases the permits of a killed process.
//
// All methods may be called concurrently. A nil Permits has no limit. Start at Permits.Reserve.

const (
	pollEvery   = 2 * time.Millisecond // the polling interval while clients are waiting
	yieldTime   = 3 * pollEvery        // how long a free permit is left for a starved process
	settleEvery = time.Second          // how often to pick up counter changes that were not reported with Settle
)

// Node holds this process's parts of the node-wide counts.
type Node struct {
	keys *quota.Counts
	wake chan struct{}

	mu   sync.Mutex // guards the busy field; lock Permits.mu first if both are needed
	busy map[*Permits]bool
}

// NewNode returns a Node that keeps its counts in t, a table shared with other processes.
func NewNode(t *quota.Table) *Node {
	return &Node{keys: t.Counts("backends", nil), wake: make(chan struct{}, 1), busy: map[*Permits]bool{}}
}

// Permits is this process's part of one node-wide count.
type Permits struct {
	node  *Node
	table *quota.Table
	key   uint64
	local *atomic.Int64

	mu         sync.Mutex // guards the fields below
	held       []quota.Use
	reserved   int // permits that Reserve has granted but that are not yet counted in c.local
	isBusy     bool
	yieldUntil time.Time
	wasFull    bool     // the limit was reached at the last poll
	waiters    *Waiters // nil if no client is waiting
	waiting    flag
	starved    flag
}

// Count returns a Permits that publishes the value of *local to the other processes. Values published under the same
// name are added up. The result is nil if n is nil.
func (n *Node) Count(name string, local *atomic.Int64) *Permits {
	if n == nil {
		return nil
	}
	return &Permits{node: n, table: n.keys.Table(), key: n.keys.Key(name), local: local,
		waiting: flag{key: n.keys.Key("waiting " + name)}, starved: flag{key: n.keys.Key("starved " + name)}}
}

// Reserve takes a permit, unless the node's processes together already hold limit permits, or this process is leaving
// a free permit to a starved one. If Reserve succeeds, the caller may increment the local counter that was passed to
// Count. Afterwards the caller must call Done, even if it did not increment the counter.
func (c *Permits) Reserve(limit int) bool { return c == nil || c.reserve(limit) }

func (c *Permits) reserve(limit int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.yields() || !c.acquire(int(c.local.Load())+c.reserved+1, limit) {
		return false
	}
	c.reserved++
	return true
}

// Done ends a reservation.
func (c *Permits) Done() {
	if c != nil {
		c.settle(1)
	}
}

// Settle updates the shared count. Call Settle after the local counter has changed.
func (c *Permits) Settle() {
	if c != nil {
		c.settle(0)
	}
}

func (c *Permits) settle(done int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reserved -= done
	local := max(0, int(c.local.Load()))
	c.acquire(local, 0)
	if len(c.held) > local+c.reserved && c.starved.others(c.table) > 0 {
		c.yieldUntil = time.Now().Add(yieldTime)
	}
	for n := len(c.held); n > local+c.reserved; n-- {
		c.table.Release(c.held[n-1])
		c.held = c.held[:n-1]
	}
}

// acquire takes permits until this process holds n permits, and reports whether that number was reached.
func (c *Permits) acquire(n, limit int) bool {
	for len(c.held) < n {
		use, ok := c.table.Acquire(c.key, limit)
		if !ok {
			return false
		}
		c.held = append(c.held, use)
		c.setBusy(true)
	}
	return true
}

func (c *Permits) yields() bool {
	return c.starved.others(c.table) > 0 && time.Now().Before(c.yieldUntil)
}

// HasRoom reports whether Reserve would probably succeed.
func (c *Permits) HasRoom(limit int) bool { return c == nil || c.hasRoom(limit) }

func (c *Permits) hasRoom(limit int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.table.Uses(c.key) < limit && !c.yields()
}

// IsWanted reports whether another process is waiting for a permit and has less than an equal share. If so, this
// process should free its unused permits.
func (c *Permits) IsWanted() bool {
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.starved.others(c.table) > 0
}

// Waiters describes the clients that are waiting for a permit in this process.
type Waiters struct {
	Number func() int64
	Limit  int
	Wake   func() // called while there is room; must not block
}

// Await polls for a permit until no client waits. w replaces the waiters of an earlier call.
func (c *Permits) Await(w Waiters) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setBusy(true)
	if c.waiters == nil {
		c.node.signal()
	}
	c.waiters = new(w)
}

// poll updates this process's flags, and wakes the waiters if there is room. The result is true if there are any
// waiters.
func (c *Permits) poll() bool {
	c.Settle()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiters != nil && c.waiters.Number() == 0 {
		c.waiters = nil
	}
	w := c.waiters
	c.waiting.set(c.table, w != nil)
	if w == nil {
		c.starved.set(c.table, false)
		c.setBusy(len(c.held) > 0)
		return false
	}
	full, share := c.table.Uses(c.key) >= w.Limit, max(1, w.Limit/(c.waiting.others(c.table)+1))
	// Keep the starved flag for one more poll after room appears. If the flag were cleared at once, another process
	// would take the permit before the waiter does.
	c.starved.set(c.table, len(c.held) < share && (full || c.starved.isSet && c.wasFull))
	c.wasFull = full
	if !full {
		w.Wake()
	}
	return true
}

// setBusy adds c to the counts that Run polls, or removes c from those counts.
func (c *Permits) setBusy(busy bool) {
	if c.isBusy == busy {
		return
	}
	c.isBusy = busy
	c.node.mu.Lock()
	defer c.node.mu.Unlock()
	if !busy {
		delete(c.node.busy, c)
	} else {
		c.node.busy[c] = true
		if len(c.node.busy) == 1 {
			c.node.signal()
		}
	}
}

func (n *Node) signal() {
	select {
	case n.wake <- struct{}{}:
	default:
	}
}

// Run polls until ctx ends, but sleeps while the process has no permit and no waiter. n may be nil.
func (n *Node) Run(ctx context.Context) {
	if n == nil {
		return
	}
	var waiting []*Permits
	var poll, settle <-chan time.Time
	for {
		all := true
		select {
		case <-ctx.Done():
			return
		case <-poll:
			all = false
		case <-settle:
		case <-n.wake:
			time.Sleep(pollEvery) // bounds the rate of passes over all counts
		}
		poll = nil
		if all {
			n.mu.Lock()
			waiting, settle = slices.AppendSeq(waiting[:0], maps.Keys(n.busy)), nil
			n.mu.Unlock()
			if len(waiting) > 0 {
				settle = time.After(settleEvery)
			}
		}
		waiting = slices.DeleteFunc(waiting, func(c *Permits) bool { return !c.poll() })
		if len(waiting) > 0 {
			poll = time.After(pollEvery)
		}
	}
}

// flag is a per-process boolean in shared memory. Any process can count how many others have set theirs.
type flag struct {
	key   uint64
	isSet bool
	use   quota.Use
}

func (f *flag) set(t *quota.Table, on bool) {
	switch {
	case on && !f.isSet:
		f.use, _ = t.Acquire(f.key, 0)
	case !on && f.isSet:
		t.Release(f.use)
		f.use = 0
	}
	f.isSet = on
}

// others returns how many other processes have set the flag.
func (f *flag) others(t *quota.Table) int {
	if f.use != 0 {
		return max(0, t.Uses(f.key)-1)
	}
	return t.Uses(f.key)
}
