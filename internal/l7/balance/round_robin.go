package balance

import (
	"slices"
	"sync/atomic"
)

// roundRobin picks the candidates in turns, by weight and evenly spread, without a lock. The algorithm is a static
// stride scheduler.
//
// A shared counter iterates over the candidates in rounds. If max is the largest weight, a candidate with weight w gets
// a turn in w out of every max rounds, and is skipped in the others. For example, if a, b and c have weights 5, 1 and
// 1, five rounds pick: a, ac, a, ab, a. With equal weights no candidate is skipped.
type roundRobin struct {
	set
	max    uint64
	turns  []uint16 // one full cycle of picks, precomputed; nil unless most candidates are skipped
	id     uint64
	shared *atomic.Uint64 // if set, used instead of the fields `first` and `counter`
	first  atomic.Uint64  // the random offset at which the turns start

	_       [56]byte      // keeps counter off the cache line of the fields above, which each pick reads
	counter atomic.Uint64 // turns taken
	_       [56]byte
}

func newRoundRobin(candidates []Candidate, o Options) Balancer {
	r := new(roundRobin)
	r.init(candidates, o)
	return r
}

func (r *roundRobin) init(candidates []Candidate, o Options) {
	r.shared = o.Counter
	r.set, r.id = newSet(candidates), lastID.Add(1)
	divisor := uint64(0)
	for _, w := range r.weight {
		divisor = gcd(divisor, w)
	}
	for i := range r.weight {
		r.weight[i] /= divisor
		r.max = max(r.max, r.weight[i])
	}
	sum := uint64(0)
	for _, w := range r.weight {
		sum += w
	}
	if steps := r.max * uint64(len(r.index)); steps > maxSkips*sum && sum <= maxScheduled {
		r.schedule(sum)
	}
}

// With very unequal weights, nearly all candidates are skipped in each round. For example, this happens if one
// candidate has weight 1000 and 10 000 others have weight 1. The turns are then precomputed in a list, with 2 bytes per
// turn and at most 4 MiB.
const (
	maxSkips     = 4 // build the list if finding a turn takes more than this many steps on average
	maxScheduled = 1 << 21
)

// schedule fills r.turns with the picks of one full cycle (r.max rounds), in order.
func (r *roundRobin) schedule(sum uint64) {
	next := make([]uint32, r.max+1) // for each round, the index of that round's next turn
	r.eachTurn(func(round uint64, _ int) { next[round+1]++ })
	for round := range r.max {
		next[round+1] += next[round]
	}
	r.turns = make([]uint16, sum)
	r.eachTurn(func(round uint64, i int) {
		r.turns[next[round]] = uint16(i)
		next[round]++
	})
}

// eachTurn calls f for each turn in one full cycle (r.max rounds), candidate by candidate.
func (r *roundRobin) eachTurn(f func(round uint64, i int)) {
	for i, w := range r.weight {
		at := r.offset(uint64(i))
		for round := uint64(0); round < r.max; {
			if rest := (w*round + at) % r.max; rest < w {
				f(round, i)
				round++
			} else {
				round += (r.max - rest + w - 1) / w // skip ahead to the candidate's next turn
			}
		}
	}
}

func gcd(a, b uint64) uint64 {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}

// maxTurns limits how many turns one Pick tries.
const maxTurns = 4096

func (r *roundRobin) Pick(o PickOptions) int {
	if i := r.nextAllowed(&o); i >= 0 {
		return r.index[i]
	}
	return -1
}

// nextAllowed advances to the next turn whose candidate is not excluded, and returns that candidate's index in set, or
// -1.
func (r *roundRobin) nextAllowed(o *PickOptions) int {
	if len(r.index) == 0 {
		return -1
	}
	for range maxTurns {
		i, ok := r.turn(o)
		if !ok {
			continue
		}
		if !o.excludes(r.index[i]) {
			return i
		} else if len(o.Excluded) >= len(r.index) {
			break
		}
	}
	return slices.Index(r.index, r.firstAllowed(below(o.Random, len(r.index)), o))
}

// take reserves n consecutive turns, and returns the number of the first turn.
//
// The rotation starts at a random turn, because a balancer is rebuilt whenever a candidate goes up or down. If the
// rotation always started at the same turn, the first candidates would get more requests than the last.
func (r *roundRobin) take(n, random uint64) uint64 {
	if r.shared != nil {
		return r.shared.Add(n) - n
	}
	if r.first.Load() == 0 && r.counter.Load() == 0 {
		r.first.CompareAndSwap(0, random>>32)
	}
	return r.counter.Add(n) - n
}

// turn returns the candidate that has the next turn, as an index in set. ok is false if the candidate is skipped in
// this round.
func (r *roundRobin) turn(o *PickOptions) (i int, ok bool) {
	turn, n := o.Turns.next(r, o), uint64(len(r.index))
	turn += r.first.Load()
	if r.turns != nil {
		return int(r.turns[turn%uint64(len(r.turns))]), true
	}
	return int(turn % n), r.hasTurn(turn/n, turn%n)
}

// hasTurn reports whether candidate i has a turn in a round. A candidate with weight w has w turns, spread evenly over
// max rounds. Each candidate has a different offset, so that candidates with equal weights have their turns in
// different rounds.
func (r *roundRobin) hasTurn(round, i uint64) bool {
	w := r.weight[i]
	if w == r.max {
		return true
	}
	return (w*round+r.offset(i))%r.max < w
}

func (r *roundRobin) offset(i uint64) uint64 {
	return i * (r.max/uint64(len(r.index)) + 1) * r.weight[i]
}
