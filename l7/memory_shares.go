package l7

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/share"
)

// At limits.memory, the proxy rejects only the client networks that hold more than the average. Their
// open connections can still grow, so above closePercent the largest networks lose connections. Above
// ceilingPercent it rejects all clients.
const (
	closePercent   = 110
	ceilingPercent = 125     // with `auto`, 88 % of the memory of the host
	minLargeClient = 1 << 20 // estimated bytes; a browser holds less
	closeShare     = 64      // a network with less than 1/64 of all estimated bytes loses no connection
)

// memoryShares is the immutable result of a census.
type memoryShares struct {
	large   map[netip.Addr]bool
	ceiling bool // memory use is above ceilingPercent
}

// rejects reports whether memory is too short for a new connection or request of a client.
func (m *memoryWatcher) rejects(client netip.Addr) bool {
	if m.level.Load() < memoryExceeded {
		return false
	}
	s := m.shares.Load()
	return s == nil || s.ceiling || s.large[share.Network(client)]
}

// closeReason returns the reason for the log if a connection of a client is closed by force.
func (m *memoryWatcher) closeReason(client netip.Addr) lb.Reason {
	if s := m.shares.Load(); s != nil && s.large[share.Network(client)] {
		return lb.MemoryLimit
	}
	return lb.Draining
}

// memoryHolder is a client connection with its requests. On a connection of a trusted proxy, it is the
// requests of one network.
type memoryHolder struct {
	client share.Client
	bytes  int64 // estimated
}

// networkBytes has the estimated memory of each client network.
type networkBytes map[netip.Addr]int64

func heldByNetwork(holders []memoryHolder) networkBytes {
	held := networkBytes{}
	for _, h := range holders {
		held[h.client.Network] += h.bytes
	}
	return held
}

func (held networkBytes) total() (sum int64) {
	for _, n := range held {
		sum += n
	}
	return sum
}

// fairShare returns the bytes from which a network is large.
func (held networkBytes) fairShare() int64 {
	return max(minLargeClient, held.total()/int64(max(1, len(held))))
}

func (held networkBytes) large() map[netip.Addr]bool {
	large, fair := map[netip.Addr]bool{}, held.fairShare()
	for network, n := range held {
		if n >= fair {
			large[network] = true
		}
	}
	return large
}

// victims selects holders with a fraction of all bytes, as far as large networks have them. It cuts
// these networks to a common size, and begins with their largest holders.
func (held networkBytes) victims(holders []memoryHolder, fraction float64) map[share.Client]bool {
	total, fair := held.total(), held.fairShare()
	keep := max(minLargeClient, total/closeShare, held.sizeAfterCut(int64(float64(total)*fraction)))
	slices.SortFunc(holders, func(a, b memoryHolder) int { return cmp.Compare(b.bytes, a.bytes) })
	victims, left := map[share.Client]bool{}, maps.Clone(held)
	for _, h := range holders {
		if network := h.client.Network; held[network] >= fair && left[network] > keep {
			victims[h.client] = true
			left[network] -= h.bytes
		}
	}
	return victims
}

// sizeAfterCut returns the size above which the networks hold excess bytes together.
func (held networkBytes) sizeAfterCut(excess int64) (size int64) {
	var sum, count int64
	for _, n := range slices.Backward(slices.Sorted(maps.Values(held))) {
		if count > 0 && n <= size {
			break
		}
		sum, count = sum+n, count+1
		size = (sum - excess) / count
	}
	return size
}
