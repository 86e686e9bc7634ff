package connpool

// Lane is a group of waiters that takes turns with the other groups, so that a flood in one cannot starve another. Within
// a lane, waiters are ordered by Rank and by client. Only a pool behind the filter `challenge` has more than the zero lane.
type Lane struct {
	Holder Holder
	route  uint8 // among waiters without a pass, routes take turns
}

// Holder says which pass a client has.
type Holder uint8

// The kinds of client. While all of them wait, they get one, two and four of every seven turns.
const (
	NoPass Holder = iota
	NewPass
	OldPass
	holders
)

// routeLanes bounds the lanes, because a wake-up compares them all.
const routeLanes = 64

// LaneOf returns the lane of a client's request on the route with this index.
func LaneOf(h Holder, route int) Lane {
	if h != NoPass {
		return Lane{Holder: h}
	}
	return Lane{route: uint8(route % routeLanes)}
}

// turns selects the next lane by start-time fair queueing (Goyal et al., SIGCOMM 1996). A lane that has been empty has
// saved no turns.
type turns struct {
	now      uint64 // virtual time
	due      [holders]uint64
	count    uint64
	servedAt [routeLanes]uint64 // the count at each route's last turn
	sinceNew int                // how many waiters have been served since the last one of rank New
}

// precedes reports whether it is the turn of a rather than of b.
func (t *turns) precedes(a, b Lane) bool {
	if a.Holder == b.Holder {
		return t.servedAt[a.route] < t.servedAt[b.route]
	}
	first, second := t.start(a), t.start(b)
	return first < second || first == second && a.Holder > b.Holder
}

func (t *turns) start(l Lane) uint64 { return max(t.now, t.due[l.Holder]) }

// take records the turn of a waiter.
func (t *turns) take(l Lane, r Rank) {
	t.sinceNew++
	switch r {
	case New:
		t.sinceNew = 0
	case Last:
		return // it has only used what no lane wanted
	}
	t.now = t.start(l)
	t.due[l.Holder] = t.now + 4>>l.Holder
	if l.Holder == NoPass {
		t.count++
		t.servedAt[l.route] = t.count
	}
}
