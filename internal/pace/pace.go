// Package pace lets periodic tasks run at the same instants. Each time that a timer wakes a sleeping Go
// process, the kernel schedules about five threads, however little the task does. Tasks that use After with
// multiples of one period share these wake-ups, also with other processes.
package pace

import "time"

// After returns a channel that receives once, at the next multiple of a period on the wall clock. That is after
// 1/8 to 9/8 of the period. A step of the clock only shifts the multiples.
func After(period time.Duration) <-chan time.Time {
	wait := period - time.Duration(time.Now().UnixNano())%period
	if wait < period/8 { // the last timer may have expired early, because it runs on the monotonic clock
		wait += period
	}
	return time.After(wait)
}
