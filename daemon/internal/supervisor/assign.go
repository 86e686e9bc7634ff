package supervisor

import (
	"cmp"
	"slices"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// readiness describes the event loops of one worker.
type readiness struct {
	ready bool   // configured and responsive
	stuck []bool // for each thread, whether its event loop has stopped; nil if all loops run
}

func (p readiness) serves(thread int) bool {
	return p.ready && (thread >= len(p.stuck) || !p.stuck[thread])
}

// assignment is the result of assign.
type assignment struct {
	byWorker [][]control.SlotThread // for each worker in the set, the slots on which it accepts
	live     []bool                 // for each slot, whether the slot takes new connections
}

// assign decides which thread accepts the connections of each slot. Slot i normally belongs to thread i%threads of
// worker i/threads. For example, with 4 threads per worker, slot 6 belongs to thread 2 of worker 1.
//
// That thread may be out of service, or may not exist in this set. The slot then goes to the serving thread that has
// the fewest slots. The substitute only empties the accept queue: the slot is marked as not live, so new connections go
// elsewhere.
//
// If no thread is serving at all, each thread keeps its own slot and the slot stays live. A thread can then accept as
// soon as it recovers.
func assign(slots, threads int, set []readiness) assignment {
	d := assignment{make([][]control.SlotThread, len(set)), make([]bool, slots)}
	load := servingThreads(threads, set)
	var orphans []int
	for slot := range slots {
		w, t := slot/threads, slot%threads
		if w >= len(set) || (len(load) > 0 && !set[w].serves(t)) {
			orphans = append(orphans, slot)
			continue
		}
		d.byWorker[w] = append(d.byWorker[w], control.SlotThread{Slot: slot, Thread: t})
		d.live[slot] = true
	}
	for _, slot := range orphans {
		if len(load) == 0 {
			continue
		}
		least := slices.MinFunc(load, func(a, b *threadLoad) int { return cmp.Compare(a.adopted, b.adopted) })
		least.adopted++
		d.byWorker[least.worker] = append(d.byWorker[least.worker], control.SlotThread{Slot: slot, Thread: least.thread})
	}
	return d
}

// threadLoad counts the slots that a serving thread has taken over from other threads.
type threadLoad struct{ worker, thread, adopted int }

func servingThreads(threads int, set []readiness) []*threadLoad {
	var out []*threadLoad
	for t := range threads { // use one thread of every worker before the second thread of any
		for w, p := range set {
			if p.serves(t) {
				out = append(out, &threadLoad{worker: w, thread: t})
			}
		}
	}
	return out
}
