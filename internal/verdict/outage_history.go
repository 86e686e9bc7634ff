package verdict

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

const (
	stepsPerMinute = int(time.Minute / Step)
	usualSteps     = 15 * stepsPerMinute // the time before a window, which shows what is usual
	minUsualSteps  = 3                   // while the node's traffic is younger than usualSteps
	longestWindow  = 10 * stepsPerMinute
	longestPartial = 2 * stepsPerMinute // the longest window that shows the loss of only a part of the service
	keptSteps      = usualSteps + longestWindow

	minFallShare    = 1.0 / 8  // of the usual rate; a smaller fall is not worth the comparison
	almostNoneShare = 1.0 / 20 // of the usual rate; a place that serves less has lost all its service
	causeDecay      = 0.6      // the share of a cause's weight that remains after a step
	maxOutage       = 24 * time.Hour

	// These limit the places in a History. A place takes up to 6 KiB, and more during an outage.
	maxHostPlaces  = 2 * stats.MaxSeries // clients choose the hosts, and each has a place for requests and one for handshakes
	maxOtherPlaces = stats.MaxAttempts   // more than a configuration has routes, so only a compromised worker reaches it
	maxPlaceCauses = 8
	maxPlaceRoutes = 8
)

// windows lists the lengths of the windows, in steps.
var windows = [...]int{2, 3, 4, 6, 8, 10, 12, 18, 24, 36, 60, longestWindow}

// placeHistory holds the recent attempts at a route, a host or a listener.
type placeHistory struct {
	Place stats.Place // with only one of Route, Host and Listener
	Now   attempts    // the step in progress
	// Steps ends with the newest step, and omits those of outages. So an outage never becomes what is usual.
	Steps  []attempts
	Causes []weightedCause // of the recent first and displacing losses
	Routes []string        // for a host, the routes that have served it
	Outage *ongoingOutage
	// Ended describes the last outage that is over.
	Ended *Toll `json:",omitempty"`
	// Callers covers all attempts since the place was created.
	Callers stats.Callers `json:",omitempty"`
	// HasGaps means that Steps omits an outage. Its length then no longer shows when the place had its first attempt.
	HasGaps bool `json:",omitempty"`
}

type weightedCause struct {
	Cause    stats.Cause
	Listener string
	Weight   float64
}

type ongoingOutage struct {
	Began         time.Time
	Change        string        // the change after which it began, or ""
	Cause         weightedCause // the most frequent one when it was found
	Harm          float64       // the share of its service that the place had lost then
	IsPartial     bool          // the place still serves a part of its clients
	IsFollowed    bool          `json:",omitempty"` // Cause is a redirect to HTTPS, where the visitors were served
	MayBeInvented bool          `json:",omitempty"` // see History.mayBeInvented
	Usual, During totals        // per step: before the outage, and in the window that showed it
	Steps         []attempts    // the last steps of the outage, at most longestWindow
	// Lost counts all lost attempts since Began.
	Lost float64 `json:",omitempty"`
	// Since is the history of a place for which this outage is usual. Only an outage that began on purpose has one.
	Since *placeHistory `json:",omitempty"`
}

// advance ends the current step, and begins or ends an outage. age is the number of steps since the node served its first
// attempt, up to keptSteps. It returns the length of the window that shows a new outage, or 0.
func (p *placeHistory) advance(now time.Time, age int) (window int) {
	step := p.Now
	p.Now = attempts{}
	for i := range p.Causes {
		p.Causes[i].Weight *= causeDecay
	}
	if o := p.Outage; o != nil {
		o.Steps = push(o.Steps, step, longestWindow)
		o.Lost += float64(step[nLost])
		o.updateExtent()
		o.MayBeInvented = o.MayBeInvented && p.Callers != stats.SeveralCallers
		if n := o.recovery(); n > 0 {
			p.Ended = &Toll{Began: o.Began, Ended: now.Add(-time.Duration(n) * Step), Lost: max(o.Lost-sumOf(last(o.Steps, n))[nLost], 0)}
			p.Outage, p.Steps = nil, last(append(p.Steps, last(o.Steps, n)...), keptSteps)
			p.HasGaps = true
		} else if now.Sub(o.Began) >= maxOutage {
			p.Outage, p.Steps, p.HasGaps = nil, nil, false // this is the new normal
		} else {
			o.advanceWatch(now)
		}
		return 0
	}
	p.Steps = push(p.Steps, step, keptSteps)
	if step[nLost] == 0 || len(p.Causes) == 0 {
		return 0
	}
	// The place had no attempts before its first step. Without these zeros, a crawler that turns into a scanner could
	// raise an outage at a site that nobody else visits. An earlier outage has left its zeros in Steps.
	steps := last(p.Steps, age)
	if len(steps) < age && !p.HasGaps {
		steps = append(make([]attempts, age-len(steps), age), steps...)
	}
	var served [keptSteps + 1]uint64 // in the first i steps
	var sum uint64
	for i := range steps {
		sum += uint64(steps[i][nServed])
		served[i+1] = sum
	}
	cause := slices.MaxFunc(p.Causes, byWeight)
	failsNow := !cause.Cause.Rejected && p.Callers == stats.SeveralCallers && float64(step[nServed]) <= almostNoneShare*float64(step[nLost])
	for _, n := range windows {
		start := len(steps) - n
		if start < minUsualSteps || n > longestPartial && start < n {
			break
		}
		got := float64(served[len(steps)] - served[start])
		// compareFrom takes the steps from an index up to the window as what is usual.
		compareFrom := func(from int, needsTotalLoss bool) *ongoingOutage {
			usual := float64(served[start]-served[from]) / float64(start-from) * float64(n)
			if usual-got < max(minHarm, minFallShare*usual) || needsTotalLoss && got > almostNoneShare*usual {
				return nil
			}
			return outageIn(steps[start:], steps[from:start])
		}
		// In a long window, a crowd's departure and a botnet's arrival can meet by chance. So it shows only a total loss.
		o := compareFrom(max(start-usualSteps, 0), n > longestPartial)
		if o == nil && failsNow && n <= stepsPerMinute {
			if from := beginOfLastService(steps[:start]); start-from >= minUsualSteps {
				o = compareFrom(from, true)
			}
		}
		if o != nil && o.recovery() == 0 {
			o.Began, o.Cause = now.Add(-time.Duration(n)*Step), cause
			o.IsPartial, o.Lost = true, sumOf(o.Steps)[nLost]
			o.updateExtent()
			p.Outage, p.Steps = o, steps[:start]
			return n
		}
	}
	return 0
}

// beginOfLastService returns the index from which each of the last minute's steps has served more than it has lost. If nearly
// all attempts end in errors, those steps are what is usual, so that an earlier idle or bad minute does not hide the outage.
func beginOfLastService(steps []attempts) int {
	from := len(steps)
	for from > max(len(steps)-stepsPerMinute, 0) && steps[from-1][nServed] > steps[from-1][nLost] {
		from--
	}
	return from
}

// push appends a step, and keeps only the newest ones. Unlike append, it reserves no room beyond the limit, which would
// nearly double the memory of each place.
func push(steps []attempts, step attempts, limit int) []attempts {
	if len(steps) >= limit {
		steps = steps[:copy(steps, last(steps, limit-1))]
	} else if len(steps) == cap(steps) {
		steps = append(make([]attempts, 0, min(2*len(steps)+1, limit)), steps...)
	}
	return append(steps, step)
}

// isIdle reports whether the place has too little traffic ever to be judged, and none in the last two minutes.
func (p *placeHistory) isIdle() bool {
	return p.Outage == nil && sumOf(last(p.Steps, 2*stepsPerMinute))[nServed] == 0 && sumOf(p.Steps)[nServed] < minHarm
}

// addAttempts counts what the workers have counted between two readings.
func (h *History) addAttempts(now, then []stats.Attempts) {
	earlier := make(map[uint64]*stats.Attempts, len(then))
	for i := range then {
		earlier[then[i].ID] = &then[i]
	}
	for _, a := range now {
		if e := earlier[a.ID]; e != nil {
			if a == *e {
				continue
			}
			a.Served, a.Lost = a.Served-min(a.Served, e.Served), a.Lost-min(a.Lost, e.Lost)
			a.Clients, a.FirstLosses = a.Clients-min(a.Clients, e.Clients), a.FirstLosses-min(a.FirstLosses, e.FirstLosses)
			a.Displacing -= min(a.Displacing, e.Displacing)
		}
		if r := h.retired[a.Route]; r != nil {
			a.Route = r.heir
		}
		h.addAt(stats.Place{Kind: a.Kind, Listener: a.Listener}, &a)
		if a.Route != "" {
			h.addAt(stats.Place{Kind: a.Kind, Route: a.Route}, &a)
		}
		if a.Host != "" {
			h.addAt(stats.Place{Kind: a.Kind, Host: a.Host}, &a)
		}
		if route := h.Routes[a.Route]; route != nil && !a.Cause.Rejected && a.Cause.Reason != lb.ClientAbort { // see deniesService
			route.Displacing.add(a.Displacing)
		}
	}
}

func (h *History) addAt(at stats.Place, a *stats.Attempts) {
	p := h.place(at, a.Served > 0)
	if p == nil {
		return
	}
	if at.Host != "" && a.Route != "" && a.Served > 0 && len(p.Routes) < maxPlaceRoutes && !slices.Contains(p.Routes, a.Route) {
		p.Routes = append(p.Routes, a.Route)
	}
	p.add(a)
}

func (p *placeHistory) add(a *stats.Attempts) {
	for i, n := range [...]uint64{nServed: a.Served, nLost: a.Lost, nClients: a.Clients, nFirstLosses: a.FirstLosses, nDisplacing: a.Displacing} {
		p.Now[i] = uint32(min(uint64(p.Now[i])+min(n, math.MaxUint32), math.MaxUint32))
	}
	p.Callers.Add(a.Callers)
	cause := a.Cause
	cause.Route = a.Route
	if n := a.FirstLosses + a.Displacing; n > 0 {
		p.blame(weightedCause{cause, a.Listener, float64(n)})
	}
	if o := p.Outage; o != nil && o.Since != nil && cause != o.Cause.Cause {
		o.Since.add(a)
	}
}

// place returns the history of a place, or nil if it has none. Only a served attempt creates one.
func (h *History) place(at stats.Place, isServed bool) *placeHistory {
	all, limit := h.Places, maxOtherPlaces
	if at.Host != "" {
		all, limit = h.Hosts, maxHostPlaces
	}
	key := placeKey(at)
	if all[key] == nil && isServed && len(all) < limit {
		all[key] = &placeHistory{Place: at}
	}
	return all[key]
}

func placeKey(at stats.Place) string { return subjectKey(at.Kind, subjectOf(at)) }

func subjectKey(kind stats.AttemptKind, subject api.Subject) string {
	return string(kind) + " " + string(subject)
}

func byWeight(a, b weightedCause) int { return cmp.Compare(a.Weight, b.Weight) }

// blame adds to the weight of a cause. In a full list, a new cause replaces the lightest one.
func (p *placeHistory) blame(more weightedCause) {
	if i := slices.IndexFunc(p.Causes, func(c weightedCause) bool { return c.Cause == more.Cause }); i >= 0 {
		p.Causes[i].Weight += more.Weight
		return
	}
	if len(p.Causes) == maxPlaceCauses {
		slices.SortFunc(p.Causes, byWeight)
		p.Causes = slices.Delete(p.Causes, 0, 1)
	}
	p.Causes = append(p.Causes, more)
}

// advancePlaces ends the current step at all places. Steps that the supervisor has missed are left out, because zeros in
// their place would hide outages for the next quarter of an hour.
func (h *History) advancePlaces(now time.Time) {
	for _, all := range []map[string]*placeHistory{h.Places, h.Hosts} {
		for key, p := range all {
			if n := p.advance(now, h.Age); n > 0 {
				p.Outage.Change = h.changeBetween(n/2, n+1)
				p.Outage.MayBeInvented = h.mayBeInvented(p)
			}
			if p.isIdle() {
				delete(all, key)
			}
		}
	}
	h.markFollowed()
	// The first step with traffic is incomplete, so the age leaves it out.
	if h.Age > 0 || len(h.Places) > 0 {
		h.Age = min(h.Age+1, keptSteps)
	}
}

// changeBetween returns the text of the newest change whose age in steps is within a range, or "".
func (h *History) changeBetween(newest, oldest int) string {
	if i := slices.IndexFunc(h.Changes, func(c Change) bool { return newest <= c.Step && c.Step <= oldest }); i >= 0 {
		return h.Changes[i].Text
	}
	return ""
}
