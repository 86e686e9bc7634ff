package etcdmember

import (
	"cmp"
	"net/netip"
	"slices"
	"time"
)

// Thresholds for choosing and replacing voters.
const (
	largeSite    = 7               // with this many nodes or more, there are five voters instead of three
	suspectAfter = 5 * time.Second // downtime before a voter is suspect; a shorter gap may just be an election
	// replaceAfter is how long a voter may be down before a spare replaces it. A new learner gets the same time to
	// catch up.
	replaceAfter = time.Minute
	forgetAfter  = 30 * time.Minute // downtime before a voter is removed even without a replacement
)

// A seat is a member of the store, together with what gossip reports about its node.
type seat struct {
	member
	leader  bool
	working bool           // a voter that reaches a quorum, or a learner that is running
	leaving bool           // the node is draining or stopping, or its disk is almost full
	lost    bool           // the node lacks the member's data, or cannot run the member
	down    time.Duration  // time since a voter last worked, or since a learner was added
	moved   netip.AddrPort // the node's new address; zero if it has not changed
	// departure is the store's revision at which the voter was announced as leaving, or 0. See departure.go.
	departure int64
}

// A spare is a live node that is not a member yet, but is eligible.
type spare struct {
	name    string
	address netip.AddrPort
}

// A step is one membership change.
type step struct {
	verb   verb
	member member
}

type verb string

const (
	rest    verb = ""
	wait    verb = "wait" // a change is in progress
	add     verb = "add"  // add the node as a learner
	promote verb = "promote"
	remove  verb = "remove"
	move    verb = "move" // change the member's address
	lead    verb = "lead" // make the member the leader, so that it can remove the current leader
)

// next returns the next membership change, which the leader's node executes.
//
// Invariant: if a majority of the voters is working before the step, a majority is still working afterwards. The leader
// is never removed, so two nodes that leave at the same time cannot remove each other.
func next(seats []seat, spares []spare) step {
	voters := filter(seats, func(s seat) bool { return !s.Learner })
	slices.SortStableFunc(voters, byDispensability)
	want := wanted(voters, len(seats)+len(spares))
	lasting := len(filter(voters, func(s seat) bool { return !s.replaceable() }))
	for _, s := range seats {
		switch {
		case s.Learner && (s.lost || s.leaving || s.down >= replaceAfter || lasting >= want):
			return step{remove, s.member}
		case s.lost && len(voters) > 1:
			return dismiss(s, voters)
		case s.moved.IsValid():
			s.Address = s.moved
			return step{move, s.member}
		}
	}
	first := voters[0]
	learner := slices.IndexFunc(seats, func(s seat) bool { return s.Learner })
	switch {
	case learner >= 0 && seats[learner].Started && seats[learner].working:
		if len(voters) >= want && first.replaceable() && !first.working {
			// Remove the broken voter before promoting the learner, because an extra voter would raise the number of
			// votes needed for a quorum.
			return dismiss(first, voters)
		}
		return step{promote, seats[learner].member}
	case learner < 0 && lasting < want && len(spares) > 0:
		return step{add, member{Node: spares[0].name, Address: spares[0].address, Learner: true}}
	case learner >= 0 && seats[learner].down < suspectAfter:
		return step{verb: wait}
	case len(voters) > want, len(voters) > 2 && first.down >= forgetAfter, blocksMaintenance(voters):
		return dismiss(first, voters)
	case learner >= 0, slices.ContainsFunc(voters, seat.leaves) && slices.ContainsFunc(voters, seat.uncertain):
		return step{verb: wait}
	}
	return step{}
}

// wanted returns how many voters the store should have for this number of nodes: three or five. The store grows to five
// voters at largeSite nodes. It shrinks back to three when fewer than five nodes remain.
func wanted(voters []seat, nodes int) int {
	nodes -= len(filter(voters, seat.replaceable))
	if nodes >= largeSite || nodes >= 5 && len(voters) >= 5 {
		return 5
	}
	return 3
}

// blocksMaintenance reports whether the store would lose its quorum if the voters marked as leaving were stopped. If
// so, those voters must give up their votes first. If not, they stay members, and can vote again as soon as they are
// back. A leaving voter counts even if it does not seem to work: one that has just been promoted or restarted already
// votes before its record says so.
func blocksMaintenance(voters []seat) bool {
	staying := len(filter(voters, seat.stays))
	return slices.ContainsFunc(voters, seat.leaves) && staying > 0 && staying <= len(voters)/2
}

// dismiss returns the next step towards the removal of a voter.
func dismiss(s seat, voters []seat) step {
	others := filter(voters, func(o seat) bool { return o.ID != s.ID })
	working := filter(others, func(o seat) bool { return o.working })
	switch {
	case len(working) <= len(others)/2, s.uncertain():
		return step{verb: wait}
	case s.leader:
		return step{lead, working[len(working)-1].member}
	}
	return step{remove, s.member}
}

func (s seat) stays() bool       { return s.working && !s.leaving }
func (s seat) leaves() bool      { return s.leaving }
func (s seat) uncertain() bool   { return !s.working && !s.lost && !s.leaving && s.down < suspectAfter }
func (s seat) replaceable() bool { return s.leaving || s.down >= replaceAfter }

// byDispensability sorts voters by the cost of removing them, cheapest first. The voter with the earliest departure may
// already be stopping, so the store cannot rely on it to remove another.
func byDispensability(a, b seat) int {
	rank := func(s seat) int {
		return slices.Index([]bool{
			!s.working && s.replaceable(), !s.working, s.departure > 0, s.leaving && !s.leader, s.leaving, !s.leader, true,
		}, true)
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.departure, b.departure), cmp.Compare(b.down, a.down))
}

func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !keep(v) })
}
