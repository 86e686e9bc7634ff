package connpool

import (
	"iter"
	"slices"
	"sync"
	"sync/atomic"
)

// This file keeps the idle connections to one server, in a stack per thread.
//
// The stacks share one limit. Each idle connection needs a permit, and an IdleCount counts the permits. To avoid
// writing to that shared counter for every request, a thread can keep the permit when it takes a connection from its
// stack. It uses this spare permit when it puts the connection back. Spare permits make the count higher than the
// number of idle connections. A caller that needs an exact count sets the `keep` argument to false.
//
// All methods may be called concurrently, unless they name a thread. Start at IdleStack.Push.

// IdleCount counts the idle connections plus the kept permits. The struct fills a cache line.
type IdleCount struct {
	permits atomic.Int64
	holders [4]atomic.Uint64 // bit i is set if thread i's stack may hold a permit; covers the first 256 threads
	_       [24]byte
}

// IdleStack holds one thread's idle connections. The newest connection is used next, so that surplus connections stay
// idle and time out.
type IdleStack[C comparable] struct {
	mu    sync.Mutex // guards the fields conns and kept, and also the idle connections themselves
	conns []C
	kept  int32 // permits that this thread still holds for connections that it took from the stack
	first [1]C  // the initial storage for conns, in the same cache line
}

// Push adds c to s, which is the given thread's stack. It uses one of the stack's spare permits, or else takes a new
// permit from n. If a new permit would exceed the limit, Push returns false and does not add c.
func (s *IdleStack[C]) Push(n *IdleCount, thread int, c C, limit int, keep bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !keep {
		s.returnPermits(n)
	}
	switch {
	case s.kept > 0:
		s.kept--
	case n.Load() >= int64(limit):
		return false
	default:
		n.addHolder(thread) // do this first, so that a thread that sees the permit also finds the stack
		n.permits.Add(1)
	}
	if s.conns == nil {
		s.conns = s.first[:0]
	}
	s.conns = append(s.conns, c)
	return true
}

// Take removes and returns the newest usable connection, or the zero value if no connection is usable.
func (s *IdleStack[C]) Take(n *IdleCount, keep bool, usable func(C) bool) C {
	s.mu.Lock()
	defer s.mu.Unlock()
	c, found := s.takeNewest(usable)
	if found {
		s.kept++
	}
	if !keep {
		s.returnPermits(n)
	}
	return c
}

// Steal is like Take, but s is another thread's stack. The connection's permit is always given back. Steal calls detach
// while the stack is still locked, so the owning thread cannot see that the connection is gone until detach has
// returned.
func (s *IdleStack[C]) Steal(n *IdleCount, thread int, keep bool, usable func(C) bool, detach func(C)) C {
	s.mu.Lock()
	defer s.mu.Unlock()
	c, found := s.takeNewest(usable)
	if found {
		detach(c)
		n.permits.Add(-1)
	}
	if !keep || len(s.conns) == 0 {
		s.returnPermits(n)
	}
	if len(s.conns) == 0 { // so that further searches skip the stack
		n.removeHolder(thread)
	}
	return c
}

func (s *IdleStack[C]) takeNewest(usable func(C) bool) (none C, found bool) {
	for i, c := range slices.Backward(s.conns) {
		if usable(c) {
			s.conns = slices.Delete(s.conns, i, i+1)
			return c, true
		}
	}
	return none, false
}

// Evict removes the oldest connection, if there is one, and gives up the stack's spare permits. If detach is not nil,
// Evict calls it before the owning thread can notice that the connection is gone.
func (s *IdleStack[C]) Evict(n *IdleCount, detach func(C)) (c C) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.returnPermits(n)
	if len(s.conns) == 0 {
		return c
	}
	c = s.conns[0]
	s.conns = slices.Delete(s.conns, 0, 1)
	n.permits.Add(-1)
	if detach != nil {
		detach(c)
	}
	return c
}

// Remove removes and returns the connections that match.
func (s *IdleStack[C]) Remove(n *IdleCount, matches func(C) bool) (removed []C) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns = slices.DeleteFunc(s.conns, func(c C) bool {
		if !matches(c) {
			return false
		}
		removed = append(removed, c)
		n.permits.Add(-1)
		return true
	})
	return removed
}

// Len returns the number of connections.
func (s *IdleStack[C]) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// ReturnPermits gives up the stack's spare permits, which the thread kept when it took connections from the stack.
func (s *IdleStack[C]) ReturnPermits(n *IdleCount) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.returnPermits(n)
}

func (s *IdleStack[C]) returnPermits(n *IdleCount) {
	if s.kept > 0 {
		n.permits.Add(-int64(s.kept))
		s.kept = 0
	}
}

// Load returns the number of permits.
func (n *IdleCount) Load() int64 { return n.permits.Load() }

// Holders yields the other threads whose stacks may hold a permit. The sequence starts after the given thread, so that
// threads search in different orders.
func (n *IdleCount) Holders(thread, threads int) iter.Seq[int] {
	return func(yield func(int) bool) {
		var words [len(n.holders)]uint64
		for i := range min(len(words), (threads+63)/64) {
			words[i] = n.holders[i].Load()
		}
		for i := 1; i < threads; i++ {
			other := thread + i
			if other >= threads {
				other -= threads
			}
			if (other/64 >= len(words) || words[other/64]>>(other%64)&1 != 0) && !yield(other) {
				return
			}
		}
	}
}

func (n *IdleCount) addHolder(thread int) {
	if word, bit := thread/64, uint64(1)<<(thread%64); word < len(n.holders) && n.holders[word].Load()&bit == 0 {
		n.holders[word].Or(bit)
	}
}

func (n *IdleCount) removeHolder(thread int) {
	if word := thread / 64; word < len(n.holders) {
		n.holders[word].And(^(uint64(1) << (thread % 64)))
	}
}
