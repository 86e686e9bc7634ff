package balance

import "time"

// minSlowStartShare is the share at the beginning: enough requests to warm the backend up.
const minSlowStartShare = 0.1

// SlowStartShare returns the share of its weight that a backend gets at some age, which is
// the time since it came up. It grows linearly from 0.1 to 1 at the end of the window.
func SlowStartShare(age, window time.Duration) float64 {
	if age >= window {
		return 1
	}
	return max(minSlowStartShare, float64(age)/float64(window))
}
