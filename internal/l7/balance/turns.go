package balance

import (
	"sync/atomic"
	"time"
)

// Turns holds the turns that one thread has reserved in advance, so that the thread need not write to a balancer's
// shared counter for each pick. A thread that picks less than once a second reserves one turn at a time. A busier
// thread reserves a run of consecutive turns, and discards unused turns only at the end of a long burst. So each
// candidate still gets its share, but picks are in order only within each thread. The zero value is ready to use.
type Turns [16]run

type run struct {
	balancer  uint64 // roundRobin.id
	next, end uint64
	picks     uint64 // picks since the last pause
	lastPick  time.Duration
}

const (
	// runPause is how long a thread must go without a pick for its run to count as paused. After such a pause, the
	// thread reserves one turn at a time again, and another balancer may take over the run's slot in Turns.
	runPause = time.Second
	// A run grows by one turn for every runGrowth picks, up to maxRun.
	runGrowth = 8
	maxRun    = 256
	// A balancer's first singleTurns turns are reserved one at a time. That way, reserved but unused turns are always a
	// small part of the total.
	singleTurns = 1000
)

// lastID numbers the balancers. A run stores the number, because a pointer would keep a replaced balancer in memory.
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
	own.lastPick = o.Now
	if paused {
		if own.picks > maxRun {
			// A long burst has ended, so discard the unused turns. If the occasional requests that follow used them,
			// those requests would not be in round-robin order.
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
