package time

import "syscall"

// skew is the number of seconds that Now adds to the clock.
var skew = func() int64 {
	text, _ := syscall.Getenv("LBD_WORKER_TEST_SKEW")
	n, _ := atoi(text) // 0 without the variable
	return int64(n)
}()
