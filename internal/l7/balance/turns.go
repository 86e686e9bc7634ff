package balance

import (
	"sync/atomic"
	"time"
)

// Turns holds the round-robin turns that one thread has reserved in advance. This saves the thread from writing to a
// balancer's shared counter for each pick. The zero value is ready to use.
//
// A thread that picks less than once a second reserves one turn at a time. A busier thread reserves several consecutive
// turns, called a run. Picks then follow the round-robin order within each thread, but not across threads. Each
// candidate still gets its share, because reserved turns are discarded only at the end of a long burst.
type Turns [16]run

type run struct {
	balancer  uint64 // roundRobin.id
	next, end uint64
	picks     uint64 // picks since the last pause
	lastPick  time.Duration
}

const (
	// If a thread does not use a balancer for runPause, it goes back to reserving one turn at a time. Another balancer
	// may then also take over that balancer's element of the Turns array.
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
