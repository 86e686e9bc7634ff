package pace

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTasksWakeAtMultiplesOfTheirPeriod(t *testing.T) {
	for begin, want := range map[time.Duration]time.Duration{0: 1000, 300: 1000, 874: 1000, 999: 2000, 1000: 2000} {
		synctest.Test(t, func(t *testing.T) {
			zero := time.Now()
			time.Sleep(begin * time.Millisecond)
			if got := (<-After(time.Second)).Sub(zero); got != want*time.Millisecond {
				t.Errorf("a task that waits from %d ms wakes at %v, want %d ms", begin, got, want)
			}
		})
	}
}
