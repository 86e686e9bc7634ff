package verdict

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

// A Toll is what a node's own traffic shows of a problem. A rule needs some seconds to find a problem, and up to minutes to
// be sure of its end, so the times at which it is listed are not those of the fault. A time is zero if it is unknown.
type Toll struct {
	Began, Ended time.Time // exact to a Step
	Lost         float64   // the requests that have failed, or the attempts that an outage has lost
}

// A TollFunc returns the toll of a problem, as History.Toll does.
type TollFunc func(subject api.Subject, kind string, since time.Time) Toll

// Toll looks for a problem's losses from a time on, but at most in the last hour, unless it is an outage. While a route's
// errors go on, Ended is the time of the newest one.
func (h *History) Toll(subject api.Subject, kind string, since time.Time) Toll {
	if kind == KindOutage {
		return h.tollOfOutage(subject, since)
	}
	if route, isRoute := routeOf(subject); isRoute && kind == kindErrors {
		return h.tollOfErrors(since, h.unservedSteps(route), func(c *stats.Cause) bool { return c.Route == route })
	}
	if pool, isPool := subject.Name(api.AboutPool); isPool && kind == api.KindUnusable {
		// The application's own errors have no reason. The pool's problem goes on even if no request arrives.
		return Toll{Lost: h.tollOfErrors(since, 0, func(c *stats.Cause) bool { return c.Pool == pool && c.Reason != "" }).Lost}
	}
	return Toll{}
}

// tollOfErrors takes the beginning from errorAge, so that rare earlier errors do not prolong a problem. The errors of a quiet
// site are all rare, so it includes those of the newest steps in which nothing was served.
func (h *History) tollOfErrors(since time.Time, unserved int, counts func(*stats.Cause) bool) (t Toll) {
	var failed series
	for _, f := range h.Failures {
		if !f.Cause.Rejected && counts(&f.Cause) {
			failed.merge(f.Counts)
		}
	}
	failed = failed[:min(len(failed), 1+max(h.stepsSince(since), 0))]
	endOf := func(step int) time.Time { return h.StepBegan.Add(time.Duration(1-step) * Step) }
	for step, n := range failed {
		if n > 0 && t.Ended.IsZero() {
			t.Began, t.Ended = endOf(step+errorAge(failed[step:])+1), endOf(step)
		}
		if began := endOf(step + 1); n > 0 && step < unserved && began.Before(t.Began) {
			t.Began = began
		}
		t.Lost += float64(n)
	}
	return t
}

// unservedSteps returns the number of the newest steps in which a route has served no request.
func (h *History) unservedSteps(route string) int {
	if r := h.Routes[route]; r != nil && len(r.Served) > 0 {
		return max(slices.IndexFunc(r.Served, func(n uint32) bool { return n > 0 }), 0)
	}
	return steps
}

// stepsSince returns the number of complete steps since a time.
func (h *History) stepsSince(t time.Time) int {
	return int(min(h.StepBegan.Sub(t), time.Hour).Round(Step) / Step)
}

func (h *History) tollOfOutage(subject api.Subject, since time.Time) Toll {
	for _, kind := range []stats.AttemptKind{stats.RequestAttempts, stats.HandshakeAttempts, stats.ConnectionAttempts} {
		key := subjectKey(kind, subject)
		switch p := cmp.Or(h.Places[key], h.Hosts[key]); {
		case p == nil:
		case p.Outage != nil:
			return Toll{Began: p.Outage.Began, Lost: p.Outage.Lost}
		case p.Ended != nil && p.Ended.Ended.After(since):
			return *p.Ended
		}
	}
	return Toll{}
}

// routeOf reverses routeSubject.
func routeOf(subject api.Subject) (name string, ok bool) {
	name, ok = subject.Name(api.AboutRoute)
	if inner, isQuoted := strings.CutPrefix(name, "'"); isQuoted {
		name = strings.ReplaceAll(strings.TrimSuffix(inner, "'"), `'\''`, "'")
	}
	return name, ok
}
