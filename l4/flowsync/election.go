package flowsync

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

// An election selects a leader for each service, whose ring the nodes adopt that doubt their own. A node doubts it after its
// start, and after it has lost the backends of that service. The absence of peers is no reason, because the survivor of two nodes
// has none. The node whose reason is oldest leads, but a newcomer comes last. The nodes need not agree: a node adopts only rings with
// its own current backends.
type election struct {
	self     string
	services map[steering.VIP]serviceDoubt

	// A newcomer has not learnt the history of the cluster, however long ago it started. That ends learnTime after it has met
	// its first peer, or when it survives its peers.
	newcomer bool
	met      time.Time

	// Gossip serves the last state of a failed member again when it returns. That state does not show its doubt.
	outdated map[string]state
	failed   map[string]bool
	returns  int // of members; a node that leads publishes it, so that its state differs from an outdated one
	leads    bool
}

type serviceDoubt struct {
	since time.Time // zero: the ring is that of the cluster
	until time.Time
	lost  bool
}

// A doubt has the services whose rings a node has doubted since the same time.
type doubt struct {
	Since time.Time      `json:"since"`
	VIPs  []steering.VIP `json:"vips"`
}

func newElection(self string, newcomer bool) election {
	return election{self: self, newcomer: newcomer, outdated: map[string]state{}}
}

// observe takes the states of the members and the result of Datapath.LostServices, and returns its part of the own state.
func (e *election) observe(living, failed map[string]state, services map[steering.VIP]bool, now time.Time) state {
	e.noteReturns(living, failed)
	_, listed := living[e.self]
	alone := len(living) == 0 || len(living) == 1 && listed
	if !alone && e.met.IsZero() {
		e.met = now
	}
	e.newcomer = e.newcomer && (e.met.IsZero() || !alone && now.Sub(e.met) <= learnTime)

	before := e.services
	e.services = make(map[steering.VIP]serviceDoubt, len(services))
	for vip, lost := range services {
		d, known := before[vip]
		if !known {
			d = serviceDoubt{since: now, until: now.Add(joinTime)}
		}
		e.services[vip] = e.update(d, lost, alone, now)
	}
	return state{Doubts: e.doubts(), Newcomer: e.newcomer, Returns: e.returns}
}

func (e *election) noteReturns(living, failed map[string]state) {
	for name := range living {
		if e.failed[name] && e.leads {
			e.returns++
		}
	}
	maps.DeleteFunc(e.outdated, func(name string, last state) bool { return !reflect.DeepEqual(living[name], last) })
	maps.Copy(e.outdated, failed)
	e.failed = map[string]bool{}
	for name := range failed {
		e.failed[name] = true
	}
}

// update dates a loss from its end if the node was cut off, and otherwise from its beginning: a loss that all nodes share must
// not make them junior to one that starts during it. The doubt of a newcomer dates from its start.
func (e *election) update(d serviceDoubt, lost, alone bool, now time.Time) serviceDoubt {
	if !e.newcomer && lost && (alone || !d.lost) || lost != d.lost && d.since.IsZero() {
		d.since = now
	}
	if alone || lost != d.lost {
		d.until = now.Add(joinTime)
	} else if now.After(d.until) {
		d.since = time.Time{}
	}
	d.lost = lost
	return d
}

// doubts is sorted, so that an unchanged state has the same record.
func (e *election) doubts() (all []doubt) {
	byTime := map[time.Time][]steering.VIP{}
	for vip, d := range e.services {
		if !d.since.IsZero() {
			byTime[d.since] = append(byTime[d.since], vip)
		}
	}
	for _, since := range slices.SortedFunc(maps.Keys(byTime), time.Time.Compare) {
		slices.SortFunc(byTime[since], steering.VIP.Compare)
		all = append(all, doubt{since, byTime[since]})
	}
	return all
}

// isDoubted reports whether this node adopts the ring of a service from its leader.
func (e *election) isDoubted(vip steering.VIP) bool { return !e.services[vip].since.IsZero() }

// A claim to lead a service.
type claim struct {
	newcomer bool
	since    time.Time
	avoids   bool // a backend, so its ring has previous backends that the others do not need
}

func (c claim) precedes(other claim) bool {
	if c.newcomer != other.newcomer {
		return other.newcomer
	}
	if !c.since.Equal(other.since) {
		return c.since.Before(other.since)
	}
	return other.avoids && !c.avoids
}

// leaders returns the leader of each service. Among equal claims, the first name wins.
func (e *election) leaders(states map[string]state) map[steering.VIP]string {
	leaders, best := map[steering.VIP]string{}, map[steering.VIP]claim{}
	for _, name := range slices.Sorted(maps.Keys(states)) {
		if _, outdated := e.outdated[name]; outdated {
			continue
		}
		since, avoids := states[name].byService()
		for vip := range e.services {
			if c := (claim{states[name].Newcomer, since[vip], avoids[vip]}); leaders[vip] == "" || c.precedes(best[vip]) {
				leaders[vip], best[vip] = name, c
			}
		}
	}
	e.leads = slices.Contains(slices.Collect(maps.Values(leaders)), e.self)
	return leaders
}
