package balance

import (
	"sync/atomic"
	"time"
)

// Turns has the turns that one thread has taken from the counters of balancers in advance. A thread that picks less
// than once a second takes one at a time. Otherwise it takes a run of consecutive turns, and uses all of them unless a long burst
// ends. So the shares hold, but the order is that of each thread. The zero value is ready for use.
type Turns [16]run

type run struct {
	balancer  uint64 // roundRobin.id
	next, end uint64
	picks     uint64 // since the last pause
	lastPick  time.Duration
}

const (
	// After runPause without a pick, runs begin with one turn again, and another balancer may take the slot.
	runPause = time.Second
	// A run grows by one turn in runGrowth picks, up to maxRun.
	runGrowth = 8
	maxRun    = 256
	// The first turns of a balancer are taken one at a time, so that those which wait in runs are a small part of all.
	singleTurns = 1000
)

// lastID numbers the balancers. A pointer in a run would keep a replaced balancer in memory.
var lastID atomic.Uint64

// next returns the number of the next turn of r. t may be nil.
func (t *Turns) next(r *roundRobin, o *PickOptions) uint64 {
	if o.OutOfTurn {
		o.Key = next(o.Key)
		return o.Key >> 32
	}
	if t == nil {
		return r.take(1, o.Random)
	}
	own := &t[r.id%uint64(len(t))]
	paused := o.Now-own.lastPick > runPause
	switch {
	case own.balancer == r.id:
	case own.balancer == 0 || paused:
		*own = run{balancer: r.id}
	default:
		return r.take(1, o.Random)
	}
	if own.lastPick = o.Now; paused {
		if own.picks > maxRun { // the rest of a long run would keep single requests out of turn
			own.next = own.end
		}
		own.picks = 0
	}
	if own.next == own.end {
		n := uint64(1)
		if own.end >= singleTurns {
			n = min(1+own.picks/runGrowth, maxRun)
		}
		own.next = r.take(n, o.Random)
		own.end = own.next + n
	}
	own.picks++
	own.next++
	return own.next - 1
}
