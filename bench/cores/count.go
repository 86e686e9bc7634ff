package main

// The kinds of recorded operations.
const (
	write = 'w' // atomic
	read  = 'r' // atomic
	lock  = 'l' // locking a mutex or channel
	wait  = 'c' // the mutex was locked
	wake  = 'u' // waking another goroutine or event loop
)

var kinds = []byte{write, read, lock, wait, wake}

var kindNames = map[byte]string{write: "writes", read: "reads", lock: "locks", wait: "lock waits", wake: "wake-ups"}

// access is the number of operations of one thread and call site on one cache line.
type access struct {
	Line, Thread, Site string
	Kind               byte
	Count              int
	Periodic           bool // made by a task that runs on a timer, so Count depends on the time and not on requests
}

type site struct {
	kind byte
	name string
}

// shared returns how many operations of each site can find their line in the cache of another core. It assumes the
// worst order of the threads, so the result does not depend on the cores of this machine:
//
//   - A write or lock is counted if it can follow one of another thread. The thread with the most of them has
//     at most as many of those as all others together.
//   - A read is counted if it can follow a write of another thread.
//
// All waits and wake-ups are counted.
func shared(all []access) map[site]float64 {
	type use struct{ line, thread string }
	writes, reads, total := map[use]int{}, map[use]int{}, map[string]int{}
	for _, a := range all {
		switch u := (use{a.Line, a.Thread}); a.Kind {
		case write, lock:
			writes[u] += a.Count
			total[a.Line] += a.Count
		case read:
			reads[u] += a.Count
		}
	}
	counts := map[site]float64{}
	for _, a := range all {
		u, part := use{a.Line, a.Thread}, 1.0
		others := float64(total[a.Line] - writes[u])
		switch a.Kind {
		case write, lock:
			part = min(1, others/float64(writes[u]))
		case read:
			part = min(1, others/float64(reads[u]))
		}
		if part > 0 {
			counts[site{a.Kind, a.Site}] += part * float64(a.Count)
		}
	}
	return counts
}
