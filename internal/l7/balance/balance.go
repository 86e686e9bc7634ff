// Package balance spreads requests over the backends of a pool: evenly, by load, or so that a key always reaches the
// same backend. Every request on every thread needs such a choice, so a balancer holds no lock and reads no clock.
//
//	b, err := balance.New("least_request", candidates, balance.Options{})
//	i := b.Pick(balance.PickOptions{Random: rand.Uint64()})
//
// New builds a balancer for a fixed list of candidates, such as a pool's backends that are up. When the list or a
// weight changes, build a new balancer. Building takes time linear in the number of candidates, and maglev takes a few
// milliseconds for its table. In a small pool, the first pick fills that table, and other picks wait for it.
//
// All balancer methods may be called concurrently. Apart from the candidates' own load counters, threads share at most
// one atomic counter. round_robin, least_request and ewma update that counter once per run of turns (see Turns). maglev
// and ring_hash update the counter only if the load is bounded.
//
// A Monitor finds slow and failing backends, and decides which backends are ejected. SlowStartShare returns the share
// of the weight that a new backend gets.
package balance

import (
	"fmt"
	"math/bits"
	"slices"
	"sync/atomic"
	"time"
)

// Candidate is a backend that a balancer can pick.
type Candidate struct {
	Name   string        // must be unique; maglev and ring_hash use the name to assign keys
	Weight int           // share of the picks relative to the other candidates; 0 or less gets no picks
	Active *atomic.Int64 // requests in progress; round_robin and random do not read this counter
	Stats  *Stats        // for ewma and least_request
}

// Options configures a balancer. All fields are optional.
type Options struct {
	Monitor *Monitor       // monitors the candidates; used by ewma
	Counter *atomic.Uint64 // counts the turns, so that other balancers and processes can share the same rotation
	// InProgress returns the load on candidate i, summed over the whole node. The load is the number of TCP connections
	// and tunnels. With least_request, it includes the requests in progress too. If InProgress is nil, Candidate.Active
	// is used.
	InProgress func(i int) int
	// MaxLoad bounds each candidate's requests in progress under maglev or ring_hash, as a multiple of the candidate's
	// fair share. For example, 1.25 allows 25 % above that share. 0 means no bound.
	MaxLoad float64
}

// Balancer picks one of the candidates that it was built for.
type Balancer interface {
	// Pick returns the index of a candidate that is not in o.Excluded, or -1 if there is
	// none.
	Pick(o PickOptions) int
}

// PickOptions are the inputs of a single pick.
type PickOptions struct {
	Random    uint64        // must be uniformly distributed, and new for each pick
	Key       uint64        // for maglev and ring_hash: picks with the same key get the same candidate
	Now       time.Duration // the current time on the Monitor's clock
	OutOfTurn bool          // pick at a random point in the rotation, without advancing the rotation
	// HasLongQueues is set if requests wait in long queues inside the backends. The ewma balancer then gives a request
	// to the candidate whose turn it is, even if that candidate is busy, slow or silent. TCP connections and tunnels
	// are not affected: they still go to the least busy candidate.
	HasLongQueues bool
	IsConnection  bool   // the pick is for a TCP connection or a tunnel
	Excluded      []int  // indices of candidates that Pick must not return
	Turns         *Turns // the calling thread's Turns; if nil, each pick writes to the shared counter
}

func (o *PickOptions) excludes(i int) bool {
	return len(o.Excluded) > 0 && slices.Contains(o.Excluded, i)
}

// builders maps each balancer's name in the configuration to its constructor.
var builders = map[string]func([]Candidate, Options) Balancer{
	"round_robin":   newRoundRobin,
	"least_request": newLeastRequest,
	"random":        newRandom,
	"ewma":          newEWMA,
	"maglev":        newMaglev,
	"ring_hash":     newRingHash,
	// For "first", the caller passes only one candidate, so that a retry cannot go to a different backend.
	"first": newRoundRobin,
}

// New builds a balancer: round_robin, least_request, random, ewma, maglev, ring_hash or first. New fails for other
// names and for more than 65 536 candidates.
func New(name string, candidates []Candidate, o Options) (Balancer, error) {
	build, ok := builders[name]
	if !ok {
		return nil, fmt.Errorf("no balancer %q", name)
	}
	if len(candidates) > maxCandidates {
		return nil, fmt.Errorf("%d candidates; a balancer takes at most %d", len(candidates), maxCandidates)
	}
	return build(candidates, o), nil
}

// maxCandidates is the most that the tables' 16-bit indices can address.
const maxCandidates = 1 << 16

// set holds the candidates with a weight above 0.
type set struct {
	index  []int // each candidate's position in the caller's list
	weight []uint64
	active []*atomic.Int64
}

func newSet(candidates []Candidate) set {
	var s set
	for i, c := range candidates {
		if c.Weight > 0 {
			s.index = append(s.index, i)
			s.weight = append(s.weight, uint64(c.Weight))
			s.active = append(s.active, c.Active)
		}
	}
	return s
}

// firstAllowed returns the first candidate at or after start that is not excluded, wrapping around at the end.
// Balancers fall back on firstAllowed after picking several excluded candidates.
func (s *set) firstAllowed(start int, o *PickOptions) int {
	for i := range s.index {
		if at := s.index[(start+i)%len(s.index)]; !o.excludes(at) {
			return at
		}
	}
	return -1
}

// below maps a random number to 0 <= i < n with a bias of n / 2^64 (Lemire, "Fast Random
// Integer Generation in an Interval").
func below(random uint64, n int) int {
	hi, _ := bits.Mul64(random, uint64(n))
	return int(hi)
}

// next returns the random number that follows x (splitmix64).
func next(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
