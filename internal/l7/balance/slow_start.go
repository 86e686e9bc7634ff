package balance

import "time"

// minSlowStartShare is the share at the beginning: enough requests to warm the backend up.
const minSlowStartShare = 0.1

// SlowStartShare returns the share of its weight that a backend gets at a given age. The age is the time since the
// backend came up. The share grows linearly from 0.1, and reaches 1 at the end of the window.
func SlowStartShare(age, window time.Duration) float64 {
	if age >= window {
		return 1
	}
	return max(minSlowStartShare, float64(age)/float64(window))
}
