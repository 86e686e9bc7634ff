package quic

import (
	"errors"
	"net/netip"
	"sync"
)

// ErrMemory ends a connection whose unread input takes too much memory, see Budget.
var ErrMemory = errors.New("the unread input of the connection takes too much memory")

// Budget limits the memory taken by input that has been received but not yet passed on. Several sockets can share one
// Budget. Once half of the limit is used, receive windows grow only for client networks that use little memory. Above
// the limit, the Budget finds the client network that uses the most, and closes that network's largest connection. The
// zero value has no limit.
type Budget struct {
	mu       sync.Mutex
	limit    int64
	total    int64
	networks map[netip.Addr]*networkCharge
}

// networkCharge holds the charges of all connections from one client network.
type networkCharge struct {
	total   int64
	charges map[*charge]struct{}
}

// charge is the memory that one connection counts against a Budget. The Budget's mutex guards it.
type charge struct {
	network netip.Addr
	bytes   int64
	evicted bool
	close   func() // ends the connection without blocking; nil until attach sets it
}

const (
	// maxCharge is the most memory that one connection may use, in bytes. It is sized for a connection with 250 paused
	// uploads. That needs up to 136 KiB per upload, plus 144 MiB for the unread frames in the connection's full receive
	// window.
	maxCharge = 180 << 20
	// A client network that uses less than limit/smallNetwork bytes may always grow its receive windows.
	smallNetwork = 16
)

// SetLimit sets the limit, in bytes.
func (b *Budget) SetLimit(limit int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.limit = limit
}

// Used returns the sum of all charges, in bytes.
func (b *Budget) Used() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.total
}

// set changes a charge, and ends connections until the limits are met.
func (b *Budget) set(c *charge, bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c.evicted {
		return
	}
	b.book(c, bytes)
	if bytes > maxCharge {
		b.evict(c)
	}
	for b.limit > 0 && b.total > b.limit {
		b.evict(b.largest())
	}
}

// attach moves a charge to a network, and sets the function that ends its connection.
func (b *Budget) attach(c *charge, network netip.Addr, close func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	bytes := c.bytes
	b.book(c, 0)
	c.network, c.close = network, close
	b.book(c, bytes)
	if c.evicted && close != nil {
		close()
	}
}

func (b *Budget) book(c *charge, bytes int64) {
	if bytes == c.bytes {
		return
	}
	if b.networks == nil {
		b.networks = map[netip.Addr]*networkCharge{}
	}
	n := b.networks[c.network]
	if n == nil {
		n = &networkCharge{charges: map[*charge]struct{}{}}
		b.networks[c.network] = n
	}
	b.total += bytes - c.bytes
	n.total += bytes - c.bytes
	c.bytes, n.charges[c] = bytes, struct{}{}
	if bytes == 0 {
		delete(n.charges, c)
	}
	if n.total == 0 {
		delete(b.networks, c.network)
	}
}

func (b *Budget) evict(c *charge) {
	b.book(c, 0)
	c.evicted = true
	if c.close != nil {
		c.close()
	}
}

// largest finds the client network that uses the most memory, and returns its largest charge.
func (b *Budget) largest() (largest *charge) {
	var network *networkCharge
	for _, n := range b.networks {
		if network == nil || n.total > network.total {
			network = n
		}
	}
	for c := range network.charges {
		if largest == nil || c.bytes > largest.bytes {
			largest = c
		}
	}
	return largest
}

// mayGrow reports whether the window of a connection may grow.
func (b *Budget) mayGrow(c *charge) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := b.networks[c.network]
	return b.limit == 0 || b.total < b.limit/2 || n == nil || n.total < b.limit/smallNetwork
}

// streamWindow returns how large each stream's receive window may grow on a new connection, in bytes. Normally it
// divides a quarter of the Budget's limit among 16 streams (pausedStreams), up to maxStreamWindow each. It returns the
// default window instead if memory is short, or if the client's network already uses a lot.
func (b *Budget) streamWindow(network netip.Addr) int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	if n := b.networks[network]; b.total >= b.limit/2 || n != nil && n.total >= b.limit/smallNetwork {
		return streamWindow
	}
	return min(b.limit/4/pausedStreams, maxStreamWindow)
}

// hasEvicted reports whether the budget has ended the connection.
func (b *Budget) hasEvicted(c *charge) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return c.evicted
}
