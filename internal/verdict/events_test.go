package verdict

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestAProblemHasOneStartAndOneEnd(t *testing.T) {
	var events []terms.Event
	tracker := NewTracker(nil)
	for i, step := range "-xx-xUx----U---" { // x: the problem is present; U: an upgrade
		var problems []api.Problem
		switch step {
		case 'x':
			problems = []api.Problem{{Subject: "disk", Text: fmt.Sprintf("has %d errors", i)},
				{Subject: "log", Text: "fails", PartOf: []api.Subject{"disk"}}}
		case 'U':
			tracker = NewTracker(events)
		}
		events = append(events, tracker.Update(time.Unix(0, 0).Add(time.Duration(i)*Step), problems, new(History).Toll)...)
	}
	if len(events) != 2 || events[0].Detail != "has 1 errors; also: log fails" || events[1].Kind != ProblemEnd ||
		events[1].Detail != "lasted 30s from 00:00:05 UTC; it was: has 1 errors" {
		t.Errorf("got %+v", events)
	}
}

// A diary records the events of a simulation's only node.
type diary struct {
	*simulation
	tracker *Tracker
	events  []terms.Event
}

func (d *diary) record(length time.Duration, others []api.Problem, flows ...flow) {
	for range length / Step {
		d.run(Step, flows...)
		problems, _ := Judge(d.reports()...)
		d.events = append(d.events, d.tracker.Update(d.now, slices.Concat(others, problems), d.nodes[0].history.Toll)...)
	}
}

func (s *simulation) failures() (sum uint64) {
	for _, n := range s.nodes[0].failures {
		sum += n
	}
	return sum
}

func TestEventsGiveTheRealBeginningLengthAndLosses(t *testing.T) {
	unusable := []api.Problem{{Subject: "pool app", Kind: api.KindUnusable, Text: "has no usable backend"}}
	noBackend := answered("shop", 30, 503).with(lb.NoHealthyBackend).at("none")
	for name, c := range map[string]struct {
		cause        []api.Problem
		fault        flow
		subject      string
		began, lasts time.Duration // as the event says, from the first failure on
	}{
		"errors":        {nil, answered("shop", 30, 500), "route shop", 0, time.Minute},
		"an outage":     {nil, answered("shop", 30, 404), "route shop", 0, time.Minute},
		"an empty pool": {unusable, noBackend, "pool app", Step, time.Minute},
	} {
		for seed := range uint64(5) {
			d := &diary{simulation: simulate(t, seed, 1), tracker: NewTracker(nil)}
			d.record(2*time.Minute, nil, served("shop", 30))
			for round := range 2 { // the second fault must not claim the losses of the first
				began, before := d.now.Add(c.began), d.failures()
				d.record(30*time.Second, c.cause, c.fault)
				d.upgrade()
				d.tracker = NewTracker(d.events)
				d.record(30*time.Second, c.cause, c.fault)
				d.record(time.Minute, nil, served("shop", 30))
				got := d.events[min(2*round, len(d.events)):]
				want := fmt.Sprintf("lasted %s from %s UTC, and %d attempts failed;", c.lasts, began.UTC().Format(time.TimeOnly), d.failures()-before)
				if len(got) != 2 || got[0].Subject != c.subject || !strings.HasPrefix(got[1].Detail, want) {
					t.Errorf("%s, seed %d, round %d: got %+v, want a start and %q", name, seed, round, got, want)
				}
			}
		}
	}
}

func TestTheEventsOfAQuietSiteCoverAllItsErrors(t *testing.T) {
	d := &diary{simulation: simulate(t, 1, 1), tracker: NewTracker(nil)}
	d.record(time.Minute, nil, served("shop", 5))
	d.record(time.Minute, nil)
	began := d.now
	for range 5 {
		for before := d.failures(); d.failures() == before; {
			if d.failures() == 0 {
				began = d.now
			}
			d.record(Step, nil, answered("shop", 0.05, 500))
		}
		d.record(20*time.Second, nil)
	}
	d.record(2*time.Minute, nil, served("shop", 5))
	want := fmt.Sprintf("from %s UTC, and %d attempts failed;", began.UTC().Format(time.TimeOnly), d.failures())
	if len(d.events) != 2 || !strings.Contains(d.events[1].Detail, want) {
		t.Errorf("got %+v, want a start and %q", d.events, want)
	}
}

func TestASymptomThatOutlivesItsCauseGetsItsOwnEvent(t *testing.T) {
	d := &diary{simulation: simulate(t, 1, 1), tracker: NewTracker(nil)}
	fault := answered("shop", 30, 502).with(lb.UpstreamReset).at("none")
	d.record(time.Minute, nil, served("shop", 30))
	d.record(30*time.Second, []api.Problem{{Subject: "pool app", Kind: api.KindUnusable}}, fault)
	d.record(30*time.Second, nil, fault)
	if got := d.events[len(d.events)-1]; len(d.events) != 3 || got.Subject != "route shop" || !strings.Contains(got.Detail, "it began 45s earlier") {
		t.Errorf("got %+v", d.events)
	}
}

func TestTheLossesOfNodesAreAddedUp(t *testing.T) {
	const detail = "lasted 30s from 00:00:05 UTC, and %d attempts failed; it was: has errors"
	if got := AddLosses(fmt.Sprintf(detail, 40), fmt.Sprintf(detail, 2)); got != fmt.Sprintf(detail, 42) {
		t.Errorf("got %q", got)
	}
}

func TestErrorsThatHaveEndedDoNotReturnWithoutANewOne(t *testing.T) {
	for _, rate := range []float64{1, 5, 10, 20} {
		for seed := range uint64(24) {
			s := simulate(t, seed, 1)
			s.run(time.Minute+time.Duration(seed)*time.Second, served("shop", rate))
			s.run(time.Duration(3+seed)*time.Second, answered("shop", rate, 500))
			var was, ever []api.Subject
			for second := range 90 {
				s.run(time.Second, served("shop", rate))
				problems, _ := Judge(s.reports()...)
				var now []api.Subject
				for _, p := range problems {
					if p.Kind == kindErrors {
						now = append(now, p.Subject)
					}
				}
				isBack := func(subject api.Subject) bool {
					return slices.Contains(ever, subject) && !slices.Contains(was, subject)
				}
				if slices.ContainsFunc(now, isBack) {
					t.Errorf("at %v a second with seed %d, %v follow %v, %d s after the last error", rate, seed, now, was, second)
				}
				was, ever = now, append(ever, now...)
			}
		}
	}
}

func TestABackendThatReturnsIsNotBlamedForItsEarlierErrors(t *testing.T) {
	s := simulate(t, 1, 1)
	s.run(time.Minute, served("shop", 20))
	s.run(Step, served("shop", 400).at("b:80"), answered("shop", 10, 500).at("a:80"))
	s.nodes[0].history.Report("n1", nil, nil) // it is down
	s.run(3*Step, served("shop", 400).at("b:80"))
	s.want()
}

func TestOneErrorAfterABackendsReturnDoesNotReviveItsEarlierOnes(t *testing.T) {
	s := simulate(t, 1, 1)
	s.run(time.Minute, served("shop", 20))
	s.run(Step, served("shop", 400).at("b:80"), answered("shop", 10, 500).at("a:80"))
	s.run(3*Step, served("shop", 400).at("b:80"))
	s.nodes[0].history.Report("n1", nil, nil) // it is down
	for before := s.failures(); s.failures() == before; {
		s.run(time.Second, served("shop", 400).at("b:80"), served("shop", 10).at("a:80"), answered("shop", 0.5, 500).at("a:80"))
	}
	s.run(Step, served("shop", 400).at("b:80"), served("shop", 10).at("a:80"))
	s.want()
}
