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
)

// No number or share of 404s and 429s proves a fault, because one scanner can send a hundred times as many requests as
// all real visitors. But a scanner's rejections come on top of the served requests, whereas a fault's rejections
// replace served requests. So each rule in this file looks for a victim, which is a route that serves less than it used
// to.

// An outage is the evidence that some rejections harm a route.
type outage struct {
	victim string
	bands  int    // number of bands since the outage began
	change string // the change after which the outage began, or ""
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
		outage
		failure *Failure
	}
	worst := map[string]finding{} // by victim
	for _, f := range sortedFailures(groups) {
		for _, o := range r.outagesBy(&f) {
			other, known := worst[o.victim]
			if !known || r.mismatch(&f, o) < r.mismatch(other.failure, other.outage) {
				worst[o.victim] = finding{o, &f}
			}
		}
	}
	firstWith := map[string]string{}
	for _, victim := range sortedKeys(worst) {
		o, f := worst[victim].outage, worst[victim].failure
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

// mismatch scores how poorly a failure explains a victim's outage, so the lowest score wins. There may be several
// candidates, because a scanner can start at the same time as a fault. Rejections on the victim's own route score best.
// Next come the rejections whose number is closest to the number of requests that the victim used to serve.
func (r *Report) mismatch(f *Failure, o outage) float64 {
	served := r.Routes[o.victim].Served
	expected := max(r.expected(&served, o.bands), 1)
	distance := math.Abs(math.Log(max(r.gain(&f.Counts, o.bands), 1) / expected))
	if f.Cause.Route != o.victim {
		distance += 100
	}
	return distance
}

func (r *Report) rejectionProblem(cause stats.Cause, rejected *Counts, o outage) api.Problem {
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
		p.PartOf = []string{"backend " + cause.BackendID().String()}
	}
	return p
}

// outagesBy returns an outage for each route that the rejections in f harm.
func (r *Report) outagesBy(f *Failure) (all []outage) {
	if f.Counts.last(bands) < minFailures || !r.continues(&f.Counts, bands) {
		return nil
	}
	own := f.Cause.Route
	isIntended := f.Cause.Reason == "" && f.Cause.Pool == "" // the status comes from the route's own `respond` setting
	if _, isCounted := r.Routes[own]; isCounted && own != stats.NoRoute && !isIntended {
		if o := cmp.Or(r.afterEdit(f, own), r.displacement(f, own, r.onsets(f, false)), r.unusual(f)); o.bands > 0 {
			return []outage{o}
		}
	}
	// The victim may be another route, whose requests now end up here. Only a configuration change can cause that.
	onsets := r.onsets(f, true)
	for victim := range r.Routes {
		if victim == own {
			continue
		}
		if o := cmp.Or(r.afterEdit(f, victim), r.displacement(f, victim, onsets)); o.bands > 0 {
			all = append(all, o)
		}
	}
	return all
}

// gain returns the number of rejections in the newest n bands, minus the number expected at their earlier rate.
func (r *Report) gain(rejected *Counts, n int) float64 {
	return rejected.last(n) - r.expected(rejected, n)
}

// afterEdit returns an outage if the rejections in f began right after the victim route was edited, and the zero value
// otherwise. Such timing is strong evidence, so a few requests suffice.
func (r *Report) afterEdit(f *Failure, victim string) outage {
	edit, isOwn := r.Edits[victim], victim == f.Cause.Route
	age := time.Duration(edit.Step)*Step + r.Elapsed - edit.Elapsed
	if isOwn && !edit.Altered || !isOwn && !edit.Narrowed || age < Step {
		// Either the edit cannot have caused these rejections, or it is too recent to judge.
		return outage{}
	}
	route, band := r.Routes[victim], bandOf(edit.Step)
	n := band + 1
	rejected, gain, first := f.Counts.last(n), r.gain(&f.Counts, n), f.Counts.oldest(n)
	t := tally{failed: rejected, requests: rejected + edit.ServedSince}
	expected := edit.UsualRate * age.Seconds()

	areNew := gain >= minFailures && gain >= rejected/2 && t.share() >= 0.2 && r.follows(first, band, &route.Served)
	// Normally the route must have served requests before the edit. A route that had no requests at all also counts, if
	// one of its own filters has rejected requests from the start.
	workedBefore := edit.ServedBefore >= fewFailures ||
		isOwn && f.Cause.Reason != "" && route.Requests.sum(n, bands) == 0 && r.span(band)-r.span(first+1) < time.Minute
	// Allow two standard deviations for chance. For random arrivals, the standard deviation is sqrt(expected).
	servesAsBefore := edit.ServedSince >= fewFailures && edit.ServedSince >= 0.75*expected-2*math.Sqrt(expected) && !isUnusual(f.Cause)
	if !areNew || !workedBefore || servesAsBefore || !r.stillRejects(f, &route, t, n) {
		return outage{}
	}
	return outage{victim, n, edit.Text}
}

// stillRejects reports whether the rejections in the newest n bands are still going on. t gives the rejections' share
// of the requests.
func (r *Report) stillRejects(f *Failure, victim *Route, t tally, n int) bool {
	recent := tally{failed: f.Counts.last(shortBands), requests: f.Counts.last(shortBands) + victim.Served.last(shortBands)}
	// A scanner may still cause some rejections after the fault is fixed, so a much lower share counts as a recovery.
	hasRecovered := recent.requests >= 4*minFailures && recent.share() < t.share()/4
	return !hasRecovered && r.continues(&f.Counts, n) && t.outlasts(tally{requests: victim.Served.last(f.Counts.newest())})
}

// minDisplaced is how many served requests a route must lose to count as harmed, unless the loss follows an edit of the
// route.
const minDisplaced = 15

// onsets returns the times at which the rejections rose, each as a number of bands ago. If needsChange is set, it
// returns only the times that coincide with a configuration change.
func (r *Report) onsets(f *Failure, needsChange bool) (all []int) {
	for n := shortBands; n < bands; n++ {
		if f.Counts[n-1] > 0 && (!needsChange || r.changeAround(n) != "") && r.gain(&f.Counts, n) >= minDisplaced &&
			r.continues(&f.Counts, n) {
			all = append(all, n)
		}
	}
	return all
}

// changeAround returns the change that took effect about when the newest n bands began.
func (r *Report) changeAround(n int) string {
	for _, c := range r.Changes {
		if band := bandOf(c.Step); band == n-1 || band == n {
			return c.Text
		}
	}
	return ""
}

// displacement looks for a route with steady traffic whose served requests have been replaced by rejections. It tries
// each onset as the start of the outage. Since then, the route must have lost at least half its usual traffic, and the
// rejections must have risen by roughly as much. This can happen without an edit of the route. For example, the
// backends may have received a bad release, or a JWT issuer may have changed its keys.
func (r *Report) displacement(f *Failure, victim string, onsets []int) (best outage) {
	if len(onsets) == 0 {
		return best
	}
	// Clients retry, so one lost request can cause several rejections. If there are more than maxRepeats rejections per
	// lost request, they must have another source.
	const maxRepeats = 5
	route, highest := r.Routes[victim], 0.0
	served := &route.Served
	if victim != f.Cause.Route {
		// The rejected requests no longer reach the victim route at all, so look for a drop in its total requests.
		served = &route.Requests
	}
	for _, n := range onsets {
		rate := r.steadyRate(&route.Served, n)
		expected := rate * r.span(n).Seconds()
		lost, gain := expected-served.last(n), r.gain(&f.Counts, n)
		if lost < max(minDisplaced, expected/2, 4*math.Sqrt(expected)) || gain < lost/2 || gain > maxRepeats*lost {
			continue
		}
		recent := shortBands
		for recent < n && rate*r.span(recent).Seconds() < minDisplaced {
			recent++
		}
		// The outage is over once the rate has recovered halfway to normal. This is that threshold, as a fraction of
		// the normal rate.
		halfway := 1 - lost/expected/2
		isOver := served.last(recent) >= halfway*rate*r.span(recent).Seconds() ||
			!r.stillRejects(f, &route, tally{failed: lost, requests: expected}, n)
		if score := lost * lost / expected; !isOver && score > highest {
			best, highest = outage{victim, n, r.changeAround(n)}, score
		}
	}
	return best
}

// isUnusual reports whether a rejection is of a kind that scanners do not trigger.
func isUnusual(c stats.Cause) bool {
	return c.Status == 413 || c.Reason == lb.BodyTooLarge || c.Reason == stats.RedirectLoop
}

// unusual reports rejections that scanners do not trigger. It needs no history, so it also finds a route that has never
// worked.
func (r *Report) unusual(f *Failure) outage {
	edit := r.Edits[f.Cause.Route]
	if !isUnusual(f.Cause) || edit.Altered && bandOf(edit.Step) < f.Counts.newest() {
		// Either the rejection is an ordinary one, or the route has been edited since, which may have fixed it.
		return outage{}
	}
	route := r.Routes[f.Cause.Route]
	for _, n := range []int{route.Served.newest(), minuteBands, shortBands} {
		if t := r.tally(&f.Counts, &route.Requests, n); t.failed >= minFailures && t.share() >= 1.0/3 && r.stillRejects(f, &route, t, n) {
			return outage{f.Cause.Route, n, r.changeBeforeErrors(&f.Counts, &route)}
		}
	}
	return outage{}
}

// rejectsAlone returns the window in which a backend rejected nearly all of its requests while the rest of the pool
// served theirs. It returns nil if there is no such window.
//
// A scanner's requests are normally spread over the pool. But a short burst may all go to one backend, if the balancer
// favours that backend or it has just returned from a drain. To rule that out, two of these three signs must hold:
//   - The pattern holds in the long window.
//   - The rest of the pool rejects almost nothing.
//   - The rejections have lasted for three bands.
func (r *Report) rejectsAlone(id lb.BackendID) *Window {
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
		isLasting := slices.ContainsFunc(r.rejectionsAt(id), func(f Failure) bool {
			newest := f.Counts.newest()
			return newest < minuteBands && f.Counts[newest+1] > 0 && f.Counts[newest+2] > 0
		})
		if neverServes && (restIsClean || isLasting) || restIsClean && isLasting {
			return w
		}
	}
	return nil
}

func (r *Report) rejectionsAt(id lb.BackendID) (all []Failure) {
	for i := range r.Failures {
		if f := &r.Failures[i]; isBackendsRejection(f.Cause) && f.Cause.BackendID() == id {
			all = append(all, *f)
		}
	}
	return all
}

func (r *Report) rejectingBackends() (all []api.Problem) {
	for _, id := range r.Long.backendIDs() {
		w := r.rejectsAlone(id)
		if w == nil {
			continue
		}
		cause, _ := mainCause(r.rejectionsAt(id), minuteBands+1)
		cause.Pool, cause.Backend = "", ""
		t := tally{w.Backends[id].Rejected, w.Backends[id].Requests, w.Length}
		all = append(all,
			api.Problem{Subject: "backend " + id.String(), Kind: kindRejects, Do: "lbctl why backend " + id.String() +
				"; fix it, or drain it",
				Text: "rejects the requests that the rest of its pool serves: " + t.describe("got "+cause.String())})
	}
	return all
}
