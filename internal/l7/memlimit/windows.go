package memlimit

import (
	"net/netip"
	"sync"
)

// A receive window promises memory to a peer, and cannot be taken back. So the memory for enlarged windows is reserved
// in advance. All windows together may take an eighth of the memory limit, and one client network may take a quarter of
// that.
const (
	windowsShare, networkShare = 8, 4
	// maxWindows is the most bytes that may be reserved in total. A backend connection's window starts at 1 GiB, so
	// even with this much added it stays below HTTP/2's maximum of 2 GiB.
	maxWindows = 1000 << 20
)

type reservations struct {
	mu        sync.Mutex // guards the fields below
	total     int64
	byNetwork map[netip.Addr]int64
}

// ReserveWindow resizes a client network's reservation. The parameter "have" is its current size in bytes, and "want"
// is the desired size. It returns the new size, which is smaller than desired if memory is short.
func (m *Watcher) ReserveWindow(network netip.Addr, have, want int64) int64 {
	return m.windows.resize(network, have, want, min(m.Limit.Load()/windowsShare, maxWindows))
}

// bodiesShare limits the bodies of waiting requests to an eighth of the memory limit.
const bodiesShare = 8

// ReserveBody is like ReserveWindow, for the body of a request that waits for a backend.
func (m *Watcher) ReserveBody(network netip.Addr, have, want int64) int64 {
	return m.bodies.resize(network, have, want, m.Limit.Load()/bodiesShare)
}

func (w *reservations) resize(network netip.Addr, have, want, all int64) int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byNetwork == nil {
		w.byNetwork = map[netip.Addr]int64{}
	}
	change := min(want-have, max(0, min(all-w.total, all/networkShare-w.byNetwork[network])))
	w.total += change
	w.byNetwork[network] += change
	if w.byNetwork[network] == 0 {
		delete(w.byNetwork, network)
	}
	return have + change
}
