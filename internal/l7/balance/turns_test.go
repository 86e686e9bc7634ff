package balance

import (
	"testing"
	"time"

	"pgregory.net/rapid"
)

func evenRoundRobin(n int) *roundRobin {
	all := make([]Candidate, n)
	for i := range all {
		all[i].Weight = 1
	}
	return newRoundRobin(all, Options{}).(*roundRobin)
}

func TestThreadsUseEveryTurnOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r, threads, used, now := evenRoundRobin(3), make([]Turns, 3), map[uint64]bool{}, time.Duration(0)
		left := uint64(0)
		for range rapid.IntRange(1, 30).Draw(t, "bursts") {
			own := &threads[rapid.IntRange(0, 2).Draw(t, "thread")]
			now += time.Duration(rapid.IntRange(0, 1200).Draw(t, "pause")) * time.Millisecond
			if run := own[r.id%uint64(len(own))]; now-run.lastPick > runPause && run.picks > maxRun {
				left += run.end - run.next
			}
			for range rapid.IntRange(1, 400).Draw(t, "picks") {
				turn := own.next(r, &PickOptions{Now: now})
				if used[turn] {
					t.Fatalf("turn %d is used twice", turn)
				}
				used[turn] = true
			}
		}
		for i := range threads {
			own := threads[i][r.id%uint64(len(threads[i]))]
			left += own.end - own.next
		}
		if taken := r.counter.Load(); uint64(len(used))+left != taken {
			t.Fatalf("of %d turns, %d are used and %d left", taken, len(used), left)
		}
	})
}

func TestANewOrQuietPoolKeepsItsOrderOverThreads(t *testing.T) {
	r, threads, now := evenRoundRobin(3), make([]Turns, 4), time.Duration(0)
	for i := range 2 * singleTurns {
		if i >= singleTurns {
			now += 2 * runPause
		}
		if got := r.Pick(PickOptions{Now: now, Turns: &threads[i%4]}); got != i%3 {
			t.Fatalf("pick %d is %d", i, got)
		}
	}
}

func TestABusyThreadRarelyWritesTheCounter(t *testing.T) {
	r, writes := evenRoundRobin(3), 0
	var own Turns
	for i := range 10000 {
		before := r.counter.Load()
		if got := r.Pick(PickOptions{Turns: &own}); got != i%3 {
			t.Fatalf("pick %d is %d", i, got)
		}
		if r.counter.Load() != before {
			writes++
		}
	}
	if writes > singleTurns+100 {
		t.Errorf("%d writes in 10 000 picks", writes)
	}
}
