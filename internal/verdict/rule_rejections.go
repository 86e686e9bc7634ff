package verdict

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// Many 404s or 429s do not prove a fault, because one scanner can send a hundred times as many requests as all real
// visitors. rule_outages.go finds rejections that replace served requests. The rules here need less evidence, because they
// have other clues: an edit of the route, a kind of rejection that scanners do not cause, or the rest of a pool.

// A harm is the evidence that some rejections hurt a route, which is called the victim.
type harm struct {
	victim string
	bands  int    // number of bands since the rejections began
	change string // the change after which they began, or ""
}

func (r *Report) rejections() (all []api.Problem) {
	groups, members := map[stats.Cause]*Counts{}, map[stats.Cause][]Failure{}
	for _, f := range r.Failures {
		if f.Cause.Rejected && f.Cause.Reason != lb.SourceBlocked { // ignore bans, which block traffic on purpose
			cause := f.Cause
			cause.Backend = ""
			entry(groups, cause).add(&f.Counts)
			members[cause] = append(members[cause], f)
		}
	}
	type finding struct {
		harm
		failure *Failure
	}
	// A scanner can start at the same time as a fault. Blame the victim's own rejections, and then those that rose most.
	isLikelier := func(a, b finding) bool {
		if isOwn := a.failure.Cause.Route == a.victim; isOwn != (b.failure.Cause.Route == b.victim) {
			return isOwn
		}
		return r.gain(&a.failure.Counts, a.bands) > r.gain(&b.failure.Counts, b.bands)
	}
	narrowed := slices.DeleteFunc(sortedKeys(r.Edits), func(route string) bool { return !r.Edits[route].Narrowed })
	worst := map[string]finding{} // by victim
	for _, f := range sortedFailures(groups) {
		for _, o := range r.harmsBy(&f, narrowed) {
			if other, known := worst[o.victim]; !known || isLikelier(finding{o, &f}, other) {
				worst[o.victim] = finding{o, &f}
			}
		}
	}
	firstWith := map[string]api.Subject{}
	for _, victim := range sortedKeys(worst) {
		o, f := worst[victim].harm, worst[victim].failure
		cause, _ := mainCause(members[f.Cause], o.bands)
		p := r.rejectionProblem(cause, &f.Counts, o)
		if o.change != "" {
			// Fold routes that began to fail in the same way after the same change into one problem. For example, a new
			// filter on a listener affects all of that listener's routes.
			key := o.change + f.Cause.String()
			firstWith[key] = cmp.Or(firstWith[key], p.Subject)
			p.PartOf = append(p.PartOf, firstWith[key])
		}
		all = append(all, p)
	}
	return all
}

func (r *Report) rejectionProblem(cause stats.Cause, rejected *Counts, o harm) api.Problem {
	p := api.Problem{Subject: routeSubject(o.victim), Kind: kindRejects, Do: whyRoute(cause.Route)}
	requests := r.Routes[cause.Route].Requests
	t := r.tally(rejected, &requests, o.bands)
	switch cause.Route {
	case o.victim:
		p.Text = "rejects its requests: " + t.describe("got "+cause.String())
	case stats.NoRoute:
		p.Text = fmt.Sprintf("has lost its requests: %.0f got %s instead in the last %s", t.failed, cause, t.period)
	default:
		p.Text = fmt.Sprintf("has lost its requests to %s: %.0f got %s there in the last %s",
			routeSubject(cause.Route), t.failed, cause, t.period)
	}
	p.Text += since(o.change)
	if o.change != "" {
		p.Do = "`" + p.Do + "` lists them; if they should be served, undo that change"
	}
	if isBackendsRejection(cause) && r.rejectsAlone(cause.BackendID()) != nil {
		p.PartOf = []api.Subject{api.BackendSubject(cause.BackendID())}
	}
	return p
}

// harmsBy returns the routes that the rejections in f hurt. narrowed lists the routes whose edits may have cost them requests.
func (r *Report) harmsBy(f *Failure, narrowed []string) (all []harm) {
	if f.Counts.last(bands) < minFailures || !r.continues(&f.Counts, bands) {
		return nil
	}
	own := f.Cause.Route
	isIntended := f.Cause.Reason == "" && f.Cause.Pool == "" // the route's own `respond`, or a missing file, which only an outage reports
	if _, isCounted := r.Routes[own]; isCounted && own != stats.NoRoute && !isIntended {
		if o := cmp.Or(r.afterEdit(f, own), r.unusual(f)); o.bands > 0 {
			return []harm{o}
		}
	}
	// The victim may be another route, whose requests have ended up here since its edit.
	for _, victim := range narrowed {
		if o := r.afterEdit(f, victim); victim != own && o.bands > 0 {
			all = append(all, o)
		}
	}
	return all
}

// gain returns the number of rejections in the newest n bands, minus the number expected at their earlier rate.
func (r *Report) gain(rejected *Counts, n int) float64 {
	return rejected.last(n) - r.expected(rejected, n)
}

// afterEdit returns a harm if the rejections in f began right after the victim route was edited, and the zero value
// otherwise. Such timing is strong evidence, so a few requests suffice.
func (r *Report) afterEdit(f *Failure, victim string) harm {
	edit, isOwn := r.Edits[victim], victim == f.Cause.Route
	age := time.Duration(edit.Step)*Step + r.Elapsed - edit.Elapsed
	if isOwn && !edit.Altered || !isOwn && !edit.Narrowed || age < Step {
		// Either the edit cannot have caused these rejections, or it is too recent to judge.
		return harm{}
	}
	route, band := r.Routes[victim], bandOf(edit.Step)
	n := band + 1
	rejected, gain, first := f.Counts.last(n), r.gain(&f.Counts, n), f.Counts.oldest(n)
	t := tally{failed: rejected, requests: rejected + edit.ServedSince}
	expected := edit.UsualRate * age.Seconds()

	areNew := gain >= minFailures && gain >= rejected/2 && t.share() >= 0.2 && r.follows(first, band, &route.Served)
	// Blame the edit only if the route worked before it. If the route had no requests before the edit, that is unknown.
	// In that case it is enough that lbd itself began to reject the route's requests within a minute of the edit.
	workedBefore := edit.ServedBefore >= fewFailures ||
		isOwn && f.Cause.Reason != "" && route.Requests.sum(n, bands) == 0 && r.span(band)-r.span(first+1) < time.Minute
	// Allow two standard deviations for chance. For random arrivals, the standard deviation is sqrt(expected).
	servesAsBefore := edit.ServedSince >= fewFailures && edit.ServedSince >= 0.75*expected-2*math.Sqrt(expected) && !isUnusual(f.Cause)
	if !areNew || !workedBefore || servesAsBefore || !r.stillRejects(f, &route, t, n) {
		return harm{}
	}
	return harm{victim, n, edit.Text}
}

// stillRejects reports whether the rejections in the newest n bands are still going on. t gives the rejections' share
// of the requests.
func (r *Report) stillRejects(f *Failure, victim *Route, t tally, n int) bool {
	recent := tally{failed: f.Counts.last(shortBands), requests: f.Counts.last(shortBands) + victim.Served.last(shortBands)}
	// A scanner may still cause some rejections after the fault is fixed, so a much lower share counts as a recovery.
	hasRecovered := recent.requests >= 4*minFailures && recent.share() < t.share()/4
	return !hasRecovered && r.continues(&f.Counts, n) && t.outlasts(tally{requests: victim.Served.last(f.Counts.newest())})
}

// changeAround returns the text of a configuration change that took effect about n bands ago, or "" if there is none.
func (r *Report) changeAround(n int) string {
	for _, c := range r.Changes {
		if band := bandOf(c.Step); band == n-1 || band == n {
			return c.Text
		}
	}
	return ""
}

// isUnusual reports whether a rejection is of a kind that scanners do not trigger.
func isUnusual(c stats.Cause) bool {
	return c.Status == 413 || c.Reason == lb.BodyTooLarge || c.Reason == stats.RedirectLoop
}

// unusual returns a harm if a route has many rejections of a kind that scanners do not trigger (see isUnusual). This
// rule makes no comparison with earlier traffic, so it also finds a route that has never worked.
func (r *Report) unusual(f *Failure) harm {
	edit := r.Edits[f.Cause.Route]
	if !isUnusual(f.Cause) || edit.Altered && bandOf(edit.Step) < f.Counts.newest() {
		// Either the rejection is an ordinary one, or the route has been edited since, which may have fixed it.
		return harm{}
	}
	route := r.Routes[f.Cause.Route]
	for _, n := range []int{route.Served.newest(), minuteBands, shortBands} {
		if t := r.tally(&f.Counts, &route.Requests, n); t.failed >= minFailures && t.share() >= 1.0/3 && r.stillRejects(f, &route, t, n) {
			return harm{f.Cause.Route, n, r.changeBeforeErrors(&f.Counts, &route)}
		}
	}
	return harm{}
}

// rejectsAlone returns the window in which a backend rejected nearly all of its requests while the rest of the pool
// served theirs. It returns nil if there is no such window.
//
// A scanner can cause the same pattern for a short time. Its whole burst may go to one backend, if the balancer favours
// that backend or the backend has just returned from a drain. To rule that out, two of these three conditions must be
// true:
//   - The pattern appears in the long window.
//   - The rest of the pool rejects almost nothing.
//   - The rejections have lasted for three bands.
func (r *Report) rejectsAlone(id terms.BackendID) *Window {
	if s := r.Short.Backends[id]; s.Requests-s.Rejected >= max(fewFailures, s.Rejected) { // the backend has been repaired
		return nil
	}
	for _, w := range []*Window{&r.Long, &r.Short} {
		b := w.Backends[id]
		if b.Bound || b.Rejected < minFailures || b.Rejected < 0.95*b.Requests {
			continue
		}
		rest := w.restOfPool(id)
		// Estimate the share of requests that the other backends reject. Adding 1 and 2 (Laplace's rule) keeps the
		// estimate near 1/2 if there are few requests.
		share := (rest.Rejected + 1) / (rest.Requests + 2)
		if rest.Requests-rest.Rejected-rest.Failures < max(minFailures, b.Rejected/4) || share > 0.6 || math.Pow(share, b.Rejected) > 1e-6 {
			continue
		}
		neverServes := w == &r.Long
		restIsClean := rest.Rejected <= b.Rejected/10
		isLasting := slices.ContainsFunc(r.rejectionsAt[id], func(f Failure) bool {
			newest := f.Counts.newest()
			return newest < minuteBands && f.Counts[newest+1] > 0 && f.Counts[newest+2] > 0
		})
		if neverServes && (restIsClean || isLasting) || restIsClean && isLasting {
			return w
		}
	}
	return nil
}

func (r *Report) rejectingBackends() (all []api.Problem) {
	for _, id := range r.suspects {
		w := r.rejectsAlone(id)
		if w == nil {
			continue
		}
		cause, _ := mainCause(r.rejectionsAt[id], minuteBands+1)
		cause.Pool, cause.Backend = "", ""
		t := tally{w.Backends[id].Rejected, w.Backends[id].Requests, w.Length}
		all = append(all,
			api.Problem{Subject: api.BackendSubject(id), Kind: kindRejects, Do: "lbctl why backend " + id.String() +
				"; fix it, or drain it",
				Text: "rejects the requests that the rest of its pool serves: " + t.describe("got "+cause.String())})
	}
	return all
}
