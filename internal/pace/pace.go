// Package pace saves wake-ups by making periodic tasks run at the same instants. Waking a sleeping Go process is
// costly: the kernel schedules about five threads, however little the task does. So the function After aligns timers
// with the wall clock. For example, a task that runs every 5 s shares its wake-ups with one that runs every second. The
// alignment also holds across processes.
package pace

import "time"

// After is like time.After, but fires when the wall clock reaches a multiple of period. If the next multiple is less
// than 1/8 of a period away, it waits for the one after that. A jump of the wall clock does not affect a wait that has
// begun.
func After(period time.Duration) <-chan time.Time {
	wait := period - time.Duration(time.Now().UnixNano())%period
	if wait < period/8 {
		// The task's previous timer may have fired just before it was due by the wall clock, because timers use the
		// monotonic clock. Wait one more period, or the task would run twice in quick succession.
		wait += period
	}
	return time.After(wait)
}
