package fairshare

import (
	"net/netip"
	"sync"
)

// Counter counts uses that cannot be taken back from a client, such as running goroutines. Up to a
// limit, it grants every use. A reserve of the same size then serves the clients with few uses, so
// there are at most twice as many.
//
// The zero value is ready to use. It is safe for concurrent use.
type Counter struct {
	mu          sync.Mutex
	total       int
	networks    map[netip.Addr]int
	connections map[Client]int
}

// Once the limit is reached, a network may hold up to 1/reserveShare of the free reserve. The shares shrink with the
// reserve, so a reserve of 256 lasts for more than 50 networks.
const reserveShare = 16

// Acquire counts a use and returns true, if the client may have it. Call Release at its end.
//
// If fewer than limit connections hold all the uses, a connection without any gets one from the first half of the
// reserve, even if its network already holds many.
func (n *Counter) Acquire(c Client, limit int) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	free := 2*limit - n.total
	switch {
	case n.total < limit:
	case n.networks[c.Network]*reserveShare < free:
	case n.connections[c] == 0 && len(n.connections) < limit && free > limit/2:
	default:
		return false
	}
	n.add(c)
	return true
}

// Add counts a use without a limit. Call Release at its end.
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
	n.networks[c.Network]++
	n.connections[c]++
}

// Release ends a use of a client.
func (n *Counter) Release(c Client) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.total--
	decrement(n.networks, c.Network)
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
