package fairshare

import (
	"net/netip"
	"sync"
)

// Counter limits how many units ("uses") of a resource are held at once. It is for resources that cannot be taken back
// from a client, such as running goroutines. Below the limit, every client gets what it asks for. Beyond the limit,
// there is a reserve of the same size for the clients that hold little. For example, with a limit of 256, the total
// never exceeds 512.
//
// The zero value is ready to use. It is safe for concurrent use.
type Counter struct {
	mu          sync.Mutex
	total       int
	networks    map[netip.Addr]int // keyed by Site
	connections map[Client]int
}

// reserveShare limits how much of the reserve one network can take. A network gets another unit only while it holds
// less than 1/16 of what is still free. Each further network thus gets less, and a reserve of 256 is enough for more
// than 50 networks.
const reserveShare = 16

// Acquire takes one unit of the resource for c, and reports whether that was allowed. If so, call Release when done.
//
// Many users may share one address, and a heavy user should not lock out the others. So a connection can get its first
// unit even if its network has used up its share. This exception has two conditions: more than half of the reserve is
// free, and fewer than `limit` connections hold units.
func (n *Counter) Acquire(c Client, limit int) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	free := 2*limit - n.total
	switch {
	case n.total < limit:
	case n.networks[Site(c.Network)]*reserveShare < free:
	case n.connections[c] == 0 && len(n.connections) < limit && free > limit/2:
	default:
		return false
	}
	n.add(c)
	return true
}

// IsShortFor reports whether a network has used up its share, or all networks together hold over 7/8 of the limit and
// the reserve. One network cannot cause the latter.
func (n *Counter) IsShortFor(network netip.Addr, limit int) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	free, held := 2*limit-n.total, n.networks[Site(network)]
	return free < limit/4 || held > 0 && n.total >= limit && held*reserveShare >= free
}

// Add is like Acquire, but checks no limit. Call Release when done.
func (n *Counter) Add(c Client) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.add(c)
}

func (n *Counter) add(c Client) {
	if n.networks == nil {
		n.networks, n.connections = map[netip.Addr]int{}, map[Client]int{}
	}
	n.total++
	n.networks[Site(c.Network)]++
	n.connections[c]++
}

// Release gives back one unit that c took with Acquire or Add.
func (n *Counter) Release(c Client) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.total--
	decrement(n.networks, Site(c.Network))
	decrement(n.connections, c)
}

func decrement[K comparable](counts map[K]int, key K) {
	if n := counts[key]; n > 1 {
		counts[key] = n - 1
	} else {
		delete(counts, key)
	}
}

// Load returns the number of uses.
func (n *Counter) Load() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.total
}
