package verdict

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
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

	// detectionTime is how long before its problem a pool may have begun to lose requests, while its checks were failing.
	detectionTime = 3 * Step

	relatedMark = "; also: "
	beganMark   = "; it began "
	endMark     = "; it was: "
)

// Tracker turns successive lists of problems into events for their starts and ends.
type Tracker struct {
	problems map[[2]string]*trackedProblem
	open     int                     // problems with a start
	ended    map[[2]string]time.Time // in the last hour, so that a problem does not claim the losses of an earlier one
}

type trackedProblem struct {
	start       *terms.Event // nil while the problem has only been a symptom of another
	began       time.Time
	symptomAt   time.Time // when it was last a symptom
	absentSince time.Time // zero while the problem lasts
}

// NewTracker returns a Tracker that continues from the events of an earlier supervisor.
func NewTracker(past []terms.Event) *Tracker {
	t := &Tracker{problems: map[[2]string]*trackedProblem{}, ended: map[[2]string]time.Time{}}
	for _, e := range past {
		switch key := EventKey(e); e.Kind {
		case ProblemStart:
			t.problems[key] = &trackedProblem{start: &e, began: e.Time.Add(-ageIn(e.Detail))}
		case ProblemEnd:
			delete(t.problems, key)
			t.ended[key] = e.Time
		}
	}
	t.open = len(t.problems)
	return t
}

// EventKey identifies the problem that an event is about. A problem without a kind is identified by its text with the
// digits removed.
func EventKey(e terms.Event) [2]string {
	text := textIn(e.Detail)
	if e.Kind == ProblemEnd {
		_, text, _ = strings.Cut(text, endMark)
	}
	return [2]string{e.Subject, cmp.Or(string(e.Reason), strings.Join(strings.FieldsFunc(text, unicode.IsDigit), ""))}
}

// textIn returns an event's detail without the problem's age and symptoms.
func textIn(detail string) string {
	text, _, _ := strings.Cut(detail, relatedMark)
	text, _, _ = strings.Cut(text, beganMark)
	return text
}

// ageIn returns how old a problem was at its start event.
func ageIn(detail string) time.Duration {
	_, text, _ := strings.Cut(detail, beganMark)
	text, _, _ = strings.Cut(text, " ")
	age, _ := time.ParseDuration(text) // 0 if the detail names none
	return age
}

// Update returns an event for each problem that has started or ended. Pass it the current problems without calling Fold
// on them. Otherwise a problem that Fold has merged into another would seem to have ended.
func (t *Tracker) Update(now time.Time, problems []api.Problem, toll TollFunc) (events []terms.Event) {
	maps.DeleteFunc(t.ended, func(_ [2]string, at time.Time) bool { return now.Sub(at) > time.Hour })
	isSymptom := map[[2]string]bool{} // has all present problems
	for _, p := range problems {
		key := EventKey(startOf(p, now))
		isSymptom[key] = true
		if t.problems[key] == nil {
			t.problems[key] = &trackedProblem{began: now}
		}
	}
	leading := Fold(problems)
	for _, p := range leading {
		isSymptom[EventKey(startOf(p, now))] = false
	}
	for _, key := range slices.SortedFunc(maps.Keys(t.problems), func(a, b [2]string) int { return slices.Compare(a[:], b[:]) }) {
		p := t.problems[key]
		switch symptom, isPresent := isSymptom[key]; {
		case symptom:
			p.absentSince, p.symptomAt = time.Time{}, now
		case isPresent:
			p.absentSince = time.Time{}
		case p.absentSince.IsZero():
			p.absentSince = now
		case now.Sub(p.absentSince).Round(Step) >= endAfter:
			delete(t.problems, key)
			if p.start != nil {
				events = append(events, t.end(key, p, now, toll))
			}
		}
	}
	for _, p := range leading {
		if e, isNew := t.start(p, now, toll); isNew {
			events = append(events, e)
		}
	}
	return events
}

// start returns the event of a problem that has none yet. A symptom takes longer to vanish than its cause, so it gets its
// own event only if it goes on after that.
func (t *Tracker) start(problem api.Problem, now time.Time, toll TollFunc) (e terms.Event, isNew bool) {
	key := EventKey(startOf(problem, now))
	p := t.problems[key]
	if p == nil || p.start != nil || t.open >= maxOpen || now.Sub(p.symptomAt).Round(Step) <= endAfter {
		return e, false
	}
	found := toll(problem.Subject, problem.Kind, t.ended[key])
	if !found.Ended.IsZero() && found.Ended.Before(p.symptomAt.Add(endAfter)) {
		return e, false
	}
	if !found.Began.IsZero() && found.Began.Before(p.began) {
		p.began = found.Began
	}
	if age := now.Sub(p.began).Round(time.Second); age > 0 {
		problem.Text += beganMark + age.String() + " earlier"
	}
	p.start = new(startOf(problem, now))
	t.open++
	return *p.start, true
}

func (t *Tracker) end(key [2]string, p *trackedProblem, now time.Time, toll TollFunc) terms.Event {
	kind, since, text := string(p.start.Reason), p.began, textIn(p.start.Detail)
	if kind == api.KindUnusable {
		since = slices.MaxFunc([]time.Time{since.Add(-detectionTime), t.ended[key]}, time.Time.Compare)
	}
	found, ended := toll(api.Subject(p.start.Subject), kind, since), p.absentSince
	if found.Ended.After(p.began) && found.Ended.Before(ended) {
		ended = found.Ended
	}
	detail := fmt.Sprintf("lasted %s from %s UTC", ended.Sub(p.began).Round(time.Second), p.began.UTC().Format(time.TimeOnly))
	if found.Lost > 0 {
		detail += fmt.Sprintf(lossFormat, found.Lost)
		if kind == KindOutage || kind == kindErrors { // the numbers of its first seconds would contradict the total
			text = map[string]string{KindOutage: "has had an outage", kindErrors: "has errors"}[kind]
		}
	}
	t.open--
	t.ended[key] = ended
	return terms.Event{Time: now, Kind: ProblemEnd, Subject: p.start.Subject, Reason: p.start.Reason, Detail: detail + endMark + text}
}

const lossFormat = ", and %.0f attempts failed"

var lossPattern = regexp.MustCompile(`^(lasted \S+ from \S+ UTC), and (\d+) attempts failed`)

// AddLosses returns the detail of a ProblemEnd with the losses from another node's detail added.
func AddLosses(detail, other string) string {
	own, more := lossPattern.FindStringSubmatch(detail), lossPattern.FindStringSubmatch(other)
	switch {
	case more == nil:
		return detail
	case own == nil:
		return other
	}
	a, _ := strconv.ParseFloat(own[2], 64) // the pattern admits only digits
	b, _ := strconv.ParseFloat(more[2], 64)
	return own[1] + fmt.Sprintf(lossFormat, a+b) + detail[len(own[0]):]
}

func startOf(p api.Problem, now time.Time) terms.Event {
	return terms.Event{
		Time: now, Kind: ProblemStart, Subject: string(p.Subject), Reason: lb.Reason(p.Kind),
		Detail: strings.Join(append([]string{p.Text}, p.Related...), relatedMark),
	}
}
