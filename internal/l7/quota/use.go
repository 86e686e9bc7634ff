package quota

import "sync/atomic"

// An entry for concurrent uses has a part of the key in its upper bits and the number of uses in
// the lower ones. An entry without uses is free.
const (
	countBits = 24
	countMask = 1<<countBits - 1
)

// Use is one counted use of a key. The zero value means that the key found no free entry, so the use is not counted.
type Use int32

func (u Use) entry() int { return int(u) - 1 }

// Acquire counts one more concurrent use of a key. It returns false if the key has already reached the limit. A limit
// of 0 means no limit. If ok is true, call Release when the use ends. If a process is killed, the next call to Collect
// releases its uses.
//
// If the table has no room for the key, Acquire allows the use without counting it. With 100,000 keys in use, that
// happens to one key in 30,000.
func (t *Table) Acquire(key uint64, limit int) (use Use, ok bool) {
	for {
		i := t.useOf(key)
		if i < 0 {
			return 0, true
		}
		// Increment this process's own count before the shared count. In the other order, a process killed between the
		// two steps would leave a use in the shared count that nobody ever releases.
		t.own[i].Add(1)
		entry := t.uses[i].Load()
		count := entry & countMask
		switch {
		case count > 0 && entry&^countMask != key&^countMask: // another key has taken the entry
		case limit > 0 && count >= uint64(limit) || count == countMask:
			lower(&t.own[i])
			return 0, false
		case t.uses[i].CompareAndSwap(entry, key&^countMask|(count+1)):
			if count > 0 || t.isOnly(key, i) {
				return Use(i + 1), true
			}
			t.decrement(i)
		}
		lower(&t.own[i])
	}
}

// Release ends a use. It needs no key, because an entry is never given to another key while its count is above 0.
func (t *Table) Release(use Use) {
	if use != 0 {
		t.decrement(use.entry())
		lower(&t.own[use.entry()])
	}
}

// TakeOver transfers a use from another process to this process, and returns it. The key's count does not change at any
// moment. If the other process has ended, the use is counted anew.
func (t *Table) TakeOver(key uint64, use Use, from int) Use {
	if use > 0 && use <= useCount && from >= 0 && from < maxProcesses {
		i := use.entry()
		t.own[i].Add(1)
		if lower(&t.owns[from*useCount+i]) {
			return use
		}
		lower(&t.own[i])
	}
	use, _ = t.Acquire(key, 0)
	return use
}

// Process returns the number of this process, for TakeOver in another one.
func (t *Table) Process() int { return t.process }

// Count returns the number of uses of the key to which a use belongs.
func (t *Table) Count(use Use) int {
	if use == 0 {
		return 0
	}
	return int(t.uses[use.entry()].Load() & countMask)
}

// Uses returns the number of uses of a key.
func (t *Table) Uses(key uint64) int {
	if i := t.useOf(key); i >= 0 {
		if entry := t.uses[i].Load(); entry&^countMask == key&^countMask {
			return int(entry & countMask)
		}
	}
	return 0
}

func firstUse(key uint64) int { return int(key % (useCount / ways) * ways) }

// useOf returns the index of the key's entry, or else of the first free entry. It returns -1 if other keys occupy all
// candidates.
func (t *Table) useOf(key uint64) int {
	first, free := firstUse(key), -1
	for i := first; i < first+ways; i++ {
		switch entry := t.uses[i].Load(); {
		case entry&countMask == 0:
			if free < 0 {
				free = i
			}
		case entry&^countMask == key&^countMask:
			return i
		}
	}
	return free
}

// isOnly reports whether entry i is the only entry for the key. Two processes can pick different entries for the same
// new key, if another key frees an entry at just that moment. The process that notices the duplicate gives up its
// entry.
func (t *Table) isOnly(key uint64, i int) bool {
	first := firstUse(key)
	for at := first; at < first+ways; at++ {
		if entry := t.uses[at].Load(); at != i && entry&countMask > 0 && entry&^countMask == key&^countMask {
			return false
		}
	}
	return true
}

func (t *Table) decrement(i int) {
	for {
		entry := t.uses[i].Load()
		if entry&countMask == 0 || t.uses[i].CompareAndSwap(entry, entry-1) {
			return
		}
	}
}

// lower decrements n, or returns false if n is already 0. That happens only if n belongs to a process that was killed.
func lower(n *atomic.Uint32) bool {
	for {
		have := n.Load()
		if have == 0 {
			return false
		}
		if n.CompareAndSwap(have, have-1) {
			return true
		}
	}
}
