package quota

import "sync/atomic"

// counter is the entry behind Table.Counter, padded to fill a cache line.
type counter struct {
	key, value atomic.Uint64
	_          [48]byte
}

// Counter returns the counter for a key, such as a balancer's round-robin position. All processes share it. A new
// counter starts at 0, and is never removed from the table. Counter returns nil if the table has no room for the key,
// which is rare with fewer than 10 000 keys.
func (t *Table) Counter(key uint64) *atomic.Uint64 {
	for i := range uint64(ways) {
		if c := &t.counters[(key+i)%counterCount]; c.key.CompareAndSwap(0, key|1) || c.key.Load() == key|1 {
			return &c.value
		}
	}
	return nil
}
