package verdict

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

const (
	minFailures    = 5    // failures needed to report a problem, so that isolated errors are ignored
	minFailedShare = 0.05 // of the requests
	fewFailures    = 3    // this many failures suffice if they are a large share of the requests
	rareFactor     = 4    // earlier errors were rare if the present ones are this many times as frequent
)

// A tally counts the requests in a period, and how many of them failed.
type tally struct {
	failed, requests float64
	period           time.Duration
}

func (t tally) share() float64 { return t.failed / max(t.requests, t.failed, 1) }

// isHigh reports whether there are too many failures. Normally that takes minFailures, but fewFailures suffice if they
// make up a third of the requests. The balancer soon avoids a backend that fails so often, so its count may never reach
// minFailures.
func (t tally) isHigh() bool {
	return t.failed >= minFailures && t.share() >= minFailedShare || t.failed >= fewFailures && t.share() >= 1.0/3
}

// outlasts reports whether the failures in t are still a problem, given a tally of the newest requests. The problem is
// over once enough requests have succeeded in a row. The number needed is fewFailures divided by t's failure rate. For
// example, if 10 % of the requests failed, it takes 30 successes.
func (t tally) outlasts(newest tally) bool {
	return newest.failed > 0 || newest.requests*t.share() < fewFailures
}

// persists is outlasts for a tally that includes the newest requests. It leaves them out of the failure rate. Otherwise that
// rate would fall with time, more successes would be needed, and a problem that has ended would return.
func (t tally) persists(newest tally) bool {
	t.requests -= newest.requests
	return t.outlasts(newest)
}

func (t tally) describe(verb string) string {
	return fmt.Sprintf("%.0f of %.0f requests %s in the last %s", t.failed, max(t.requests, t.failed), verb, t.period)
}

func (r *Report) tally(failed, requests *Counts, n int) tally {
	return tally{failed.last(n), requests.last(n), max(r.period(requests, n), r.period(failed, n))}
}

// failingBands checks whether a route has too many errors. If so, it returns the length of the period that shows them,
// in bands counted back from now. It returns 0 if the route is healthy.
func (r *Report) failingBands(failed, requests, served *Counts) int {
	short, long := r.tally(failed, requests, shortBands), r.tally(failed, requests, minuteBands)
	unserved := served.newest()
	switch streak := r.tally(failed, requests, unserved); {
	case short.isHigh():
		return shortBands
	case streak.failed >= fewFailures && streak.share() >= 0.9 && r.continues(failed, unserved):
		// Nearly every request has failed since the last one that was served. This catches a broken site with little
		// traffic.
		return unserved
	case long.isHigh() && long.persists(r.tally(failed, requests, max(shortBands, failed.newest()))):
		return minuteBands
	}
	return 0
}

// deniesService reports whether a route's errors should wake somebody. Their share of the requests does not decide that,
// because a scanner can provoke any share. They must hit a third of the requests of clients that the route has served,
// or the route must have served nothing for longer than a quiet site waits for a visitor.
//
// The rule for outages misses both kinds if they grow slowly, or if the route has no healthy past. Requests that their
// clients have abandoned are left to that rule, because without a past they look like long polls.
func (r *Report) deniesService(failed Counts, abandoned *Counts, route *Route) bool {
	failed.subtract(abandoned)
	n, unserved := bandOf(5*stepsPerMinute)+1, route.Served.newest()
	displacing, streak := route.Displacing.last(n), r.tally(&failed, &route.Requests, unserved)
	return displacing >= max(manyDisplaced, route.Served.last(n)/2) ||
		unserved > bandOf(usualSteps) && streak.failed >= minHarm && streak.share() >= 0.9
}

func (r *Report) routeErrors() (all []api.Problem) {
	byRoute := map[string][]Failure{}
	for _, f := range r.Failures {
		byRoute[f.Cause.Route] = append(byRoute[f.Cause.Route], f)
	}
	firstWith := map[stats.Cause]api.Subject{}
	for _, name := range sortedKeys(byRoute) {
		route, isCounted := r.Routes[name]
		if !isCounted {
			continue // its requests count under stats.Other
		}
		// Rejections by lbd are not counted as requests, so that a scanner cannot dilute the errors. Rejections by a
		// backend are counted, because they show that the backend works.
		var failed, abandoned Counts
		var errors []Failure
		for _, f := range byRoute[name] {
			if !f.Cause.Rejected {
				failed.add(&f.Counts)
				errors = append(errors, f)
				if f.Cause.Reason == lb.ClientAbort {
					abandoned.add(&f.Counts)
				}
			} else if f.Cause.Backend == "" {
				route.Requests.subtract(&f.Counts)
			}
		}
		n := r.failingBands(&failed, &route.Requests, &route.Served)
		if n == 0 {
			continue
		}
		cause, count := mainCause(errors, n)
		p := api.Problem{Subject: routeSubject(name), Kind: kindErrors, Do: whyRoute(name), Pool: cause.Pool,
			Pages: r.deniesService(failed, &abandoned, &route),
			Text: fmt.Sprintf("has errors: %s, %.0f of them with %s",
				r.tally(&failed, &route.Requests, n).describe("failed"), count, cause)}
		if cause.Reason == lb.ClientAbort {
			p.Text += ", for which their clients gave up waiting"
		}
		p.Text += since(r.changeBeforeErrors(&failed, &route))
		if cause.Backend != "" && !r.failsWithItsPool(cause.BackendID()) {
			p.PartOf = append(p.PartOf, api.BackendSubject(cause.BackendID()))
		}
		// Group the routes that fail in the same pool for the same reason. An application's own errors have no Reason, and
		// are not grouped, because they may have a different cause on each route.
		if cause.Pool != "" && cause.Reason != "" {
			cause.Route = ""
			firstWith[cause] = cmp.Or(firstWith[cause], p.Subject)
			p.PartOf = append(p.PartOf, api.AboutPool.Named(cause.Pool), firstWith[cause])
		}
		all = append(all, p)
	}
	return all
}

// ListenersOfRoutes returns the listener at which each route has lost the most attempts. A Report does not say which
// listeners a route with errors has.
func ListenersOfRoutes(attempts []stats.Attempts) map[api.Subject]string {
	lost := map[string]map[string]uint64{} // by route and listener
	for _, a := range attempts {
		if a.Lost == 0 || a.Route == "" {
			continue
		}
		if lost[a.Route] == nil {
			lost[a.Route] = map[string]uint64{}
		}
		lost[a.Route][a.Listener] += a.Lost
	}
	listeners := map[api.Subject]string{}
	for route, at := range lost {
		listeners[routeSubject(route)] = slices.MaxFunc(sortedKeys(at), func(a, b string) int { return cmp.Compare(at[a], at[b]) })
	}
	return listeners
}

// mainCause returns the most frequent cause in the newest n bands. The cause names a backend only if that backend
// accounts for nearly all failures with this cause.
func mainCause(all []Failure, n int) (main stats.Cause, count float64) {
	inPool := map[stats.Cause]float64{}
	for _, f := range all {
		f.Cause.Backend = ""
		inPool[f.Cause] += f.Counts.last(n)
		if inPool[f.Cause] > count {
			main, count = f.Cause, inPool[f.Cause]
		}
	}
	for _, f := range all {
		atBackend := main
		atBackend.Backend = f.Cause.Backend
		if f.Cause == atBackend && f.Counts.last(n) >= 0.9*count {
			return f.Cause, f.Counts.last(n)
		}
	}
	return main, count
}

// changeBeforeErrors returns the text of the configuration change that probably caused the errors, or "". A change is
// blamed if errors were rare before it and rose right after it.
func (r *Report) changeBeforeErrors(failed *Counts, route *Route) string {
	const earlierBands, marginSteps = 6, 2 // the steps of different nodes are not aligned
	for _, c := range r.Changes {
		if route.ErrorAge > c.Step+marginSteps {
			continue
		}
		band := bandOf(c.Step)
		first := failed.oldest(band + 1)
		after := r.tally(failed, &route.Requests, band+1)
		before := tally{failed: failed.sum(band+1, band+1+earlierBands), requests: route.Requests.sum(band+1, band+1+earlierBands)}
		// Bands get wider with age. If an old change shares a band with the first error, there is no telling which came
		// first. So blame an old change only if the route once worked: it must have served requests in that band or
		// earlier.
		isOrdered := band <= minuteBands || route.Served.sum(band, bands) > 0
		if isOrdered && after.isHigh() && before.share() < after.share()/rareFactor && r.follows(first, band, &route.Served) {
			return c.Text
		}
	}
	return ""
}

// follows reports whether the first failure came right after a configuration change. Both are given as band indexes.
// "Right after" means within five minutes, with fewer than minFailures requests served in between.
func (r *Report) follows(failure, change int, served *Counts) bool {
	return failure >= 0 && served.sum(failure+1, change) < minFailures && r.span(change)-r.span(failure+1) <= 5*time.Minute
}

func since(change string) string {
	if change == "" {
		return ""
	}
	return "; this began after " + change
}

// failsWithItsPool reports whether the rest of a backend's pool is doing no better. In that case draining the backend
// would not help. The fault lies in the application, for example a page that raises an exception on every backend.
func (r *Report) failsWithItsPool(id terms.BackendID) bool {
	own, inService := r.Long.Backends[id]
	rest := r.Long.restOfPool(id)
	return inService && rest.Failures*own.Requests >= own.Failures*rest.Requests/4 &&
		(!own.Ejected || rest.Failures > 0 || rest.Requests == 0)
}

// backendErrors reports the backends that fail too often, including attempts that a retry hid from the client. An
// ejected backend gets no requests, so the ejection itself counts as evidence.
func (r *Report) backendErrors() (all []api.Problem) {
	explanations := map[string][]api.Subject{} // by pool: its failing routes, and then the first backend that fails with it
	for _, id := range r.suspects {
		s, l := r.Short.Backends[id], r.Long.Backends[id]
		short, long := tally{s.Failures, s.Requests, r.Short.Length}, tally{l.Failures, l.Requests, r.Long.Length}
		p := api.Problem{Subject: api.BackendSubject(id), Kind: kindErrors, Do: "lbctl why backend " + id.String()}
		switch {
		case short.isHigh():
			p.Text = "has errors: " + short.describe("failed") + mainReason(s.Reasons)
		case long.isHigh() && long.persists(tally{failed: s.Failures, requests: max(s.Requests, l.Streak)}):
			p.Text = "has errors: " + long.describe("failed") + mainReason(l.Reasons)
		case l.Ejected:
			p.Text = "is ejected because its requests failed" + mainReason(l.Reasons)
		default:
			continue
		}
		if r.failsWithItsPool(id) {
			if explanations[id.Pool] == nil {
				explanations[id.Pool] = slices.Concat(r.pools[id.Pool].failingRoutes, []api.Subject{p.Subject})
			}
			p.PartOf = slices.Clip(explanations[id.Pool])
		} else {
			p.Do += "; fix it, or drain it"
		}
		all = append(all, p)
	}
	return all
}

func mainReason(counts map[lb.Reason]uint64) string {
	if len(counts) == 0 {
		return ""
	}
	return ", most with " +
		string(slices.MaxFunc(slices.Sorted(maps.Keys(counts)), func(a, b lb.Reason) int { return cmp.Compare(counts[a], counts[b]) }))
}
