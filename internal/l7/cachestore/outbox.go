package cachestore

import "sync/atomic"

// The outbox is a ring of the names that this node has invalidated and must send to the other nodes. The shared memory
// also records how far each node has confirmed the names, so any worker can continue what another one has begun.

const (
	outboxSize = 1 << 18 // 2 MiB
	maxPeers   = 1024
)

// peer records how many names another node has confirmed.
type peer struct {
	id        atomic.Uint64 // hash of the node's name; 0 if unused
	confirmed atomic.Uint64
}

// lap returns the upper bits for the entry with this number. They distinguish it from the previous lap's entry in the
// same slot.
func lap(number uint64) uint64 { return (number/outboxSize + 1) << nameBits }

const nameMask = 1<<nameBits - 1

// Announce adds a name to the outbox and returns its sequence number, which counts all names so far. It never blocks or
// fails.
func (s *Store) Announce(n Name) uint64 {
	count := &s.header.announced
	for {
		number := count.Load()
		at := &s.outbox[number%outboxSize]
		old := at.Load()
		// Write the entry first, then advance the counter. Any process may advance the counter, so a writer that is
		// killed in between leaves no gap.
		taken := old&^nameMask == lap(number)
		won := !taken && count.Load() == number && at.CompareAndSwap(old, lap(number)|uint64(n))
		if taken || won {
			count.CompareAndSwap(number, number+1)
		}
		if won {
			return number + 1
		}
	}
}

// Announced returns the number of names that were ever added to the outbox.
func (s *Store) Announced() uint64 { return s.header.announced.Load() }

// Unconfirmed returns up to limit names that a node has not confirmed, and the number for Confirm. If
// lost is set, the outbox no longer has all these names, and the node has to remove all objects instead.
func (s *Store) Unconfirmed(node string, limit int) (names []Name, upTo uint64, lost bool) {
	from := s.Confirmed(node)
	upTo = min(s.Announced(), from+uint64(limit))
	for number := from; number < upTo; number++ {
		names = append(names, Name(s.outbox[number%outboxSize].Load()&nameMask))
	}
	if all := s.Announced(); all-from >= outboxSize {
		return nil, all, true
	}
	return names, upTo, false
}

// Confirmed returns the number of names that a node has confirmed; 0 for a new node.
func (s *Store) Confirmed(node string) uint64 { return s.peer(node).confirmed.Load() }

// Confirm records that a node has executed the names up to a number.
func (s *Store) Confirm(node string, upTo uint64) { raiseWord(&s.peer(node).confirmed, upTo) }

// peer returns the entry of a node. In a full table, a new node replaces the one that lags most.
func (s *Store) peer(node string) *peer {
	id := s.header.seed.Sum([]byte(node)) | 1
	last := &s.peers[0]
	for i := range s.peers {
		p := &s.peers[i]
		if p.id.Load() == 0 {
			p.id.CompareAndSwap(0, id)
		}
		if p.id.Load() == id {
			return p
		}
		if p.confirmed.Load() < last.confirmed.Load() {
			last = p
		}
	}
	last.confirmed.Store(0)
	last.id.Store(id)
	return last
}
