package verdict

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// The kinds of events about problems. The event's Reason holds the kind of the problem.
const (
	ProblemStart = "problem.start"
	ProblemEnd   = "problem.end"
)

const (
	// endAfter is how long a problem must be absent before it counts as ended, so that a flapping problem causes only
	// one pair of events.
	endAfter = 2 * Step
	// maxOpen limits the open problems, so that a thousand backends failing together do not cause a thousand events.
	maxOpen = 100

	relatedMark = "; also: "
	endMark     = "; it was: "
)

// Tracker turns successive lists of problems into events for their starts and ends.
type Tracker struct {
	open map[[2]string]*openProblem
}

type openProblem struct {
	start       terms.Event
	absentSince time.Time // zero while the problem lasts
}

// NewTracker returns a Tracker that continues from the events of an earlier supervisor.
func NewTracker(past []terms.Event) *Tracker {
	t := &Tracker{open: map[[2]string]*openProblem{}}
	for _, e := range past {
		switch e.Kind {
		case ProblemStart:
			t.open[EventKey(e)] = &openProblem{start: e}
		case ProblemEnd:
			delete(t.open, EventKey(e))
		}
	}
	return t
}

// EventKey identifies the problem that an event is about. A problem without a kind is identified by its text with the
// digits removed.
func EventKey(e terms.Event) [2]string {
	text, _, _ := strings.Cut(e.Detail, relatedMark)
	if e.Kind == ProblemEnd {
		_, text, _ = strings.Cut(text, endMark)
	}
	return [2]string{e.Subject, cmp.Or(string(e.Reason), strings.Join(strings.FieldsFunc(text, unicode.IsDigit), ""))}
}

// Update returns an event for each problem that has started or ended. Pass it the current problems without calling Fold
// on them. Otherwise a problem that Fold has merged into another would seem to have ended.
func (t *Tracker) Update(now time.Time, problems []api.Problem) (events []terms.Event) {
	present := map[[2]string]bool{}
	for _, p := range problems {
		present[EventKey(startOf(p, now))] = true
	}
	for _, key := range slices.SortedFunc(maps.Keys(t.open), func(a, b [2]string) int { return slices.Compare(a[:], b[:]) }) {
		switch o := t.open[key]; {
		case present[key]:
			o.absentSince = time.Time{}
		case o.absentSince.IsZero():
			o.absentSince = now
		case now.Sub(o.absentSince).Round(Step) >= endAfter:
			text, _, _ := strings.Cut(o.start.Detail, relatedMark)
			events = append(events, terms.Event{Time: now, Kind: ProblemEnd, Subject: o.start.Subject, Reason: o.start.Reason,
				Detail: "lasted " + o.absentSince.Sub(o.start.Time).Round(time.Second).String() + endMark + text})
			delete(t.open, key)
		}
	}
	for _, p := range Fold(problems) {
		if e := startOf(p, now); t.open[EventKey(e)] == nil && len(t.open) < maxOpen {
			t.open[EventKey(e)] = &openProblem{start: e}
			events = append(events, e)
		}
	}
	return events
}

func startOf(p api.Problem, now time.Time) terms.Event {
	return terms.Event{
		Time: now, Kind: ProblemStart, Subject: string(p.Subject), Reason: lb.Reason(p.Kind),
		Detail: strings.Join(append([]string{p.Text}, p.Related...), relatedMark),
	}
}
