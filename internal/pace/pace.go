// Package pace lets periodic tasks run at the same instants. Each time that a timer wakes a sleeping Go
// process, the kernel schedules about five threads, however little the task does. Tasks that use After with
// multiples of one period share these wake-ups, also with other processes.
package pace

import "time"

// After returns a channel that receives once, when the wall clock next reaches a multiple of period. The wait is
// between 1/8 and 9/8 of the period, even if the wall clock jumps.
func After(period time.Duration) <-chan time.Time {
	wait := period - time.Duration(time.Now().UnixNano())%period
	if wait < period/8 {
		// Skip to the following multiple, so that a task does not run twice for this one. Timers use the monotonic
		// clock, so the previous timer may have fired slightly early by the wall clock.
		wait += period
	}
	return time.After(wait)
}
