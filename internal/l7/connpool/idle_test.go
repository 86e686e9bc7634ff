package connpool

import (
	"slices"
	"sync"
	"testing"
)

func anyOne(*int) bool { return true }

func TestASearchVisitsOnlyTheStacksWithPermits(t *testing.T) {
	var n IdleCount
	stacks := make([]IdleStack[*int], 258)
	for _, thread := range []int{3, 64, 70, 200} {
		stacks[thread].Push(&n, thread, new(int), 9, true)
	}
	stacks[200].Steal(&n, 200, true, anyOne, func(*int) {})
	if got, want := slices.Collect(n.Holders(64, len(stacks))), []int{70, 256, 257, 3}; !slices.Equal(got, want) {
		t.Errorf("the search visits %v, want %v", got, want)
	}
}

func TestThreadsNeitherLoseNorShareAConnection(t *testing.T) {
	const threads, connections = 4, 3
	var (
		n      IdleCount
		stacks [threads]IdleStack[*int]
		uses   [connections]int
		taken  [threads]int
		all    sync.WaitGroup
	)
	for i := range uses {
		stacks[0].Push(&n, 0, &uses[i], connections, true)
	}
	for own := range stacks {
		all.Go(func() {
			for i := range 5000 {
				keep := i%3 > 0
				c := stacks[own].Take(&n, keep, anyOne)
				for from := range n.Holders(own, threads) {
					if c == nil {
						c = stacks[from].Steal(&n, from, keep, anyOne, func(*int) {})
					}
				}
				if c != nil {
					*c, taken[own] = *c+1, taken[own]+1
					stacks[own].Push(&n, own, c, threads*connections, keep)
				}
			}
		})
	}
	all.Wait()
	found, surplus := 0, uses[0]+uses[1]+uses[2]
	for from := range n.Holders(threads, threads+1) {
		found += stacks[from].Len()
	}
	for _, k := range taken {
		surplus -= k
	}
	if found != connections || n.Load() != connections || surplus != 0 {
		t.Errorf("%d connections are found, with %d permits; the uses differ by %d", found, n.Load(), surplus)
	}
}
