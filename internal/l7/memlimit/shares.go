package memlimit

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
)

// The proxy reacts to rising memory use in three stages. At limits.memory, it rejects the client networks that use more
// memory than the average. But connections that are already open can go on taking more memory. So above ClosePercent of
// the limit, it also closes connections from the networks that use the most. Above CeilingPercent, it rejects all
// clients.
const (
	ClosePercent   = 110
	CeilingPercent = 125     // with `limits.memory: auto`, this is 88 % of the host's memory
	MinLargeClient = 1 << 20 // a network that uses fewer bytes never counts as large; a browser stays below this
	// A network's connections may be closed only if it uses more than 1/closeShare of the estimated memory of all
	// clients.
	closeShare = 64
)

// Shares records which client networks were using too much memory at the last scan. It is immutable.
type Shares struct {
	Large   map[netip.Addr]bool
	Ceiling bool // memory use is above CeilingPercent
}

// Rejects reports whether memory is too short for a new connection or request of a client.
func (m *Watcher) Rejects(client netip.Addr) bool {
	if m.Level.Load() < Exceeded {
		return false
	}
	s := m.Shares.Load()
	return s == nil || s.Ceiling || s.Large[fairshare.Network(client)]
}

// CloseReason returns the reason to log when one of this client's connections is closed by force.
func (m *Watcher) CloseReason(client netip.Addr) lb.Reason {
	if s := m.Shares.Load(); s != nil && s.Large[fairshare.Network(client)] {
		return lb.MemoryLimit
	}
	return lb.Draining
}

// Holder is a client connection together with its requests. On a connection from a trusted proxy, the requests of each
// client network form a separate Holder.
type Holder struct {
	Client fairshare.Client
	Bytes  int64 // estimated
}

// networkBytes maps each client network to its estimated memory use.
type networkBytes map[netip.Addr]int64

// HeldByNetwork adds up the bytes of the holders of each client network.
func HeldByNetwork(holders []Holder) networkBytes {
	held := networkBytes{}
	for _, h := range holders {
		held[h.Client.Network] += h.Bytes
	}
	return held
}

func (held networkBytes) total() (sum int64) {
	for _, n := range held {
		sum += n
	}
	return sum
}

// fairShare returns the memory use at which a network counts as large: the average, but at least MinLargeClient.
func (held networkBytes) fairShare() int64 {
	return max(MinLargeClient, held.total()/int64(max(1, len(held))))
}

func (held networkBytes) Large() map[netip.Addr]bool {
	large, fair := map[netip.Addr]bool{}, held.fairShare()
	for network, n := range held {
		if n >= fair {
			large[network] = true
		}
	}
	return large
}

// Victims selects which holders to close in order to free the given fraction of the clients' memory. It computes one
// target size for all large networks. From each such network it takes holders, largest first, until the network is down
// to that size. Other networks are spared, so the result may free less than requested.
func (held networkBytes) Victims(holders []Holder, fraction float64) map[fairshare.Client]bool {
	total, fair := held.total(), held.fairShare()
	keep := max(MinLargeClient, total/closeShare, held.sizeAfterCut(int64(float64(total)*fraction)))
	slices.SortFunc(holders, func(a, b Holder) int { return cmp.Compare(b.Bytes, a.Bytes) })
	victims, left := map[fairshare.Client]bool{}, maps.Clone(held)
	for _, h := range holders {
		if network := h.Client.Network; held[network] >= fair && left[network] > keep {
			victims[h.Client] = true
			left[network] -= h.Bytes
		}
	}
	return victims
}

// sizeAfterCut returns the size to which the largest networks must be cut to free excess bytes. For example, to free 6
// from networks of 10, 6 and 2, it returns 5.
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
