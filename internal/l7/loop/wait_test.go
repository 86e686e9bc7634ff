package loop

import "testing"

func TestALoopPollsForAWhileAfterEachEvent(t *testing.T) {
	for _, c := range []struct {
		name           string
		keepsProcessor bool
		wantPolls      int
	}{{"with a processor of its own", true, int(longPoll / Tick)}, {"with a shared processor", false, 1}} {
		t.Run(c.name, func(t *testing.T) {
			l, _ := newSteppedLoop(t)
			if c.keepsProcessor {
				l.KeepProcessor()
			}
			for range 2 {
				runTurn(t, l, func() {})
				polls := 0
				for ; l.pollLeft > 0 && polls <= c.wantPolls; polls++ {
					if err := l.turn(); err != nil {
						t.Fatal(err)
					}
				}
				if polls != c.wantPolls || l.sleeper.isWaiting {
					t.Fatalf("%d polls, want %d; the helper is running: %v", polls, c.wantPolls, l.sleeper.isWaiting)
				}
			}
		})
	}
}

func TestASleepAllocatesNothing(t *testing.T) {
	l, _ := newSteppedLoop(t)
	if n := testing.AllocsPerRun(100, func() {
		l.pollLeft = 0
		l.signal()
		if err := l.turn(); err != nil {
			t.Fatal(err)
		}
	}); n != 0 {
		t.Errorf("a sleep makes %v allocations", n)
	}
}
