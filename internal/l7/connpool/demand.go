package connpool

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Rank orders the clients that wait. A visit needs many requests, so rejecting half of all requests would spoil every visit,
// while rejecting half of the visitors spoils only theirs (Zhou et al., "Overload Control for Scaling WeChat Microservices",
// SoCC 2018).
type Rank uint8

// The ranks, in the order in which they get their turn.
const (
	Served Rank = iota // the pool has recently responded to the client
	New
	Heavy // see Demand.Add
	Ranks // their number
)

// newShare says that new clients get at least one of so many turns.
const newShare = 20

func isTurnOfNew(sinceNew int) bool { return sinceNew >= newShare-1 }

// Demand counts the requests of each client network while a pool is at a limit. The zero value is ready to use. All methods
// may be called concurrently, with the time of an event loop.
type Demand struct {
	mu       sync.Mutex
	requests map[netip.Addr]int
	total    int // the sum of requests
	all      int // also counts the networks that were forgotten
	halvedAt time.Duration
}

const (
	halfLife    = 15 * time.Second
	maxNetworks = 4096
	// A heavy client has more requests than a large page needs, and many times the average of the others.
	heavyRequests, heavyFactor = 100, 8
)

// Add counts a request, and reports whether its client is heavy.
func (d *Demand) Add(network netip.Addr, now time.Duration) (isHeavy bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.decay(now)
	if d.requests == nil {
		d.requests = map[netip.Addr]int{}
	}
	for least := 1; len(d.requests) >= maxNetworks; least *= 2 {
		d.forgetUpTo(least)
	}
	d.requests[network]++
	d.total++
	d.all++
	own, others := d.requests[network], len(d.requests)-1
	return own > heavyRequests && own*others >= heavyFactor*(d.total-own)
}

// forgetUpTo subtracts n from all counts, which keeps the largest (Misra and Gries, "Finding Repeated Elements", 1982).
func (d *Demand) forgetUpTo(n int) { d.reduce(func(count int) int { return count - n }) }

func (d *Demand) decay(now time.Duration) {
	if halvings := (now - d.halvedAt) / halfLife; halvings > 0 {
		d.halvedAt = now
		d.all >>= halvings
		d.reduce(func(count int) int { return count >> halvings })
	}
}

func (d *Demand) reduce(to func(int) int) {
	d.total = 0
	for network, count := range d.requests {
		if left := to(count); left > 0 {
			d.requests[network] = left
			d.total += left
		} else {
			delete(d.requests, network)
		}
	}
}

// Heaviest returns the n networks with the most recent requests, each with their number, and the number for all networks.
func (d *Demand) Heaviest(n int, now time.Duration) (counts map[netip.Addr]int, total int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.decay(now)
	all := slices.SortedFunc(maps.Keys(d.requests), func(a, b netip.Addr) int { return cmp.Compare(d.requests[b], d.requests[a]) })
	counts = map[netip.Addr]int{}
	for _, network := range all[:min(n, len(all))] {
		counts[network] = d.requests[network]
	}
	return counts, d.all
}
