// Package poll lets tests and benchmarks wait for a state that sends no event.
package poll

import "time"

// Until calls met once per interval until it returns true, and reports whether it did. The last call
// begins after the time limit, so that a pause of the whole machine causes no failure.
func Until(limit, interval time.Duration, met func() bool) bool {
	for end := time.Now().Add(limit); ; time.Sleep(interval) {
		last := !time.Now().Before(end)
		if met() {
			return true
		}
		if last {
			return false
		}
	}
}
