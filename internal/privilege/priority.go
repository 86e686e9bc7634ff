package privilege

import (
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// raisedNice is the nice value that RaisePriority sets. It gives a thread three times the CPU share of an ordinary
// thread. A much higher priority would do harm: while the supervisor parses a large configuration, it would stall any
// worker on the same CPU.
const raisedNice = -5

// RaisePriority gives this process a higher scheduling priority than the children that Start creates. It needs
// CAP_SYS_NICE or RLIMIT_NICE. It does nothing without them, or if the operator has chosen a nice value.
func RaisePriority() {
	if niceOf(0) != 0 {
		return
	}
	// Each thread has its own nice value, which new threads inherit. So repeat until a pass finds no new thread.
	for raised := true; raised; {
		raised = false
		threads, _ := os.ReadDir("/proc/self/task")
		for _, t := range threads {
			if id, err := strconv.Atoi(t.Name()); err == nil && niceOf(id) == 0 {
				_ = unix.Setpriority(unix.PRIO_PROCESS, id, raisedNice)
				raised = raised || niceOf(id) == raisedNice
			}
		}
	}
	// If this process leads its session, raise the session's priority too. With autogroups, the kernel first divides
	// CPU time between sessions, and each worker has its own session (sched(7)).
	if session, _ := unix.Getsid(0); session == os.Getpid() {
		_ = os.WriteFile("/proc/self/autogroup", []byte(strconv.Itoa(raisedNice)), 0)
	}
}

// lowerPriority undoes RaisePriority for the calling thread only. That needs no privilege.
func lowerPriority() {
	if nice := niceOf(0); nice < 0 {
		_ = unix.Setpriority(unix.PRIO_PROCESS, 0, min(nice-raisedNice, 0))
	}
}

// niceOf returns the nice value of a thread, or 0 if the thread has ended. Thread ID 0 means the calling thread.
func niceOf(thread int) int {
	priority, err := unix.Getpriority(unix.PRIO_PROCESS, thread)
	if err != nil {
		return 0
	}
	return 20 - priority // the raw system call returns 20 - nice, to avoid negative results
}
