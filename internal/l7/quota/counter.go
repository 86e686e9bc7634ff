package quota

import "sync/atomic"

// counter is the entry behind Table.Counter, padded to fill a cache line.
type counter struct {
	key, value atomic.Uint64
	_          [48]byte
}

// Counter returns a number that all processes share, such as a balancer's round-robin position. It begins at 0, and
// keeps its entry as long as the memory exists. Counter returns nil if no entry is free, which is rare below 10 000
// keys.
func (t *Table) Counter(key uint64) *atomic.Uint64 {
	for i := range uint64(ways) {
		if c := &t.counters[(key+i)%counterCount]; c.key.CompareAndSwap(0, key|1) || c.key.Load() == key|1 {
			return &c.value
		}
	}
	return nil
}
