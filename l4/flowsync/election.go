package flowsync

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

// An election selects the leader, whose rings the nodes adopt that doubt their own. A node doubts them after its start, and
// after it has lost the backends of a service. The absence of peers is no reason, because the survivor of two nodes has none.
// The node whose reason is oldest leads. The nodes need not agree: a node adopts only rings with its own current backends.
type election struct {
	self string

	doubted time.Time // zero: no doubt
	until   time.Time // the end of the doubt
	lost    int       // services

	// A node that starts without its network has the rings of an empty history, so its doubt dates from the end of that state.
	// started is zero once the node has had a peer, or a backend after joinTime.
	started time.Time

	// Gossip serves the last state of a failed member again when it returns. That state does not show its doubt.
	outdated map[string][]state
	failed   map[string]bool
	returns  int // of members; a node that leads publishes it, so that its state differs from an outdated one
	leads    bool
}

func newElection(self string, now time.Time) election {
	return election{self: self, doubted: now, until: now.Add(joinTime), started: now, outdated: map[string][]state{}}
}

// observe takes the states of the members and the result of Datapath.LostServices, and returns its part of the own state.
func (e *election) observe(living, failed map[string][]state, lost int, cutOff bool, now time.Time) state {
	for name := range living {
		if e.failed[name] && e.leads {
			e.returns++
		}
	}
	maps.DeleteFunc(e.outdated, func(name string, last []state) bool { return !reflect.DeepEqual(living[name], last) })
	maps.Copy(e.outdated, failed)
	e.failed = map[string]bool{}
	for name := range failed {
		e.failed[name] = true
	}
	peers := len(living) - min(1, len(living[e.self]))
	if peers > 0 || !cutOff && now.Sub(e.started) > joinTime {
		e.started = time.Time{}
	} else if cutOff && !e.started.IsZero() {
		e.doubted = now.Truncate(time.Second)
	}
	switch {
	case lost != e.lost:
		if lost > e.lost || e.doubted.IsZero() { // a lasting loss must not make a node junior to one that starts later
			e.doubted = now
		}
		e.lost, e.until = lost, now.Add(joinTime)
	case peers == 0:
		e.until = now.Add(joinTime)
	case now.After(e.until):
		e.doubted = time.Time{}
	}
	return state{Doubted: e.doubted, Returns: e.returns}
}

// leader returns "" if no node qualifies. One that avoids a backend does not, because its rings differ from the others.
func (e *election) leader(states map[string][]state) (leader string) {
	var oldest time.Time
	for name, list := range states {
		for _, one := range list {
			if e.outdated[name] != nil || slices.ContainsFunc(one.Transitions, func(t steering.Transition) bool { return len(t.Avoids) > 0 }) {
				continue
			}
			if leader == "" || cmp.Or(one.Doubted.Compare(oldest), cmp.Compare(name, leader)) < 0 {
				leader, oldest = name, one.Doubted
			}
		}
	}
	e.leads = leader == e.self
	return leader
}
