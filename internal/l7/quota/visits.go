package quota

import "sync/atomic"

// A visit is a 32-bit value which records that a client was served recently. The upper 20 bits come from the client's
// key, and the lower 12 bits hold the time in minutes. So even for a busy client, the shared memory changes only once a
// minute.
const (
	minuteMask   = 1<<12 - 1
	visitMinutes = 5
)

// visitOf returns the entries in which a key's visit may be stored. It also encodes the key and the Unix time as a
// visit.
func (t *Table) visitOf(key uint64, unix int64) (entries []atomic.Uint32, visit uint32) {
	first := key % (visitCount / ways) * ways
	return t.visits[first : first+ways], uint32(key>>32)&^minuteMask | 1<<31 | uint32(unix/60)&minuteMask
}

// NoteVisit records that the client with this key was served at a Unix time. If the table is full, it replaces an old visit.
func (t *Table) NoteVisit(key uint64, unix int64) {
	entries, visit := t.visitOf(key, unix)
	place, oldest := 0, uint32(0)
	for i := range entries {
		old := entries[i].Load()
		if old == visit {
			return
		}
		if old == 0 || old^visit <= minuteMask {
			place = i
			break
		}
		if age := (visit - old) & minuteMask; age > oldest {
			place, oldest = i, age
		}
	}
	entries[place].Store(visit)
}

// HasVisited reports whether any process has noted the key in the last four to five minutes.
func (t *Table) HasVisited(key uint64, unix int64) bool {
	entries, visit := t.visitOf(key, unix+1) // the clock of another event loop may be a little ahead
	for i := range entries {
		if old := entries[i].Load(); old^visit <= minuteMask {
			return (visit-old)&minuteMask < visitMinutes
		}
	}
	return false
}
