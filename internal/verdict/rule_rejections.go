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
// visitors. The difference shows in the successful requests: a scanner leaves their number unchanged, but a fault
// reduces it. So each rule in this file looks for a route that serves fewer requests than it used to. That route is
// called the victim.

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

// mismatch helps to choose which rejections to blame for an outage. There may be several candidates, because a scanner
// can start at the same time as a fault. It returns a score for the candidate f, and the lowest score wins.
//
// Rejections on the victim's own route are always preferred. Apart from that, the score compares the rise in rejections
// with the number of requests that the victim would normally have served. The closer they are, the lower the score.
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
	// Blame the edit only if the route worked before it. If the route had no requests before the edit, that is unknown.
	// In that case it is enough that lbd itself began to reject the route's requests within a minute of the edit.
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

// changeAround returns the text of a configuration change that took effect about n bands ago, or "" if there is none.
func (r *Report) changeAround(n int) string {
	for _, c := range r.Changes {
		if band := bandOf(c.Step); band == n-1 || band == n {
			return c.Text
		}
	}
	return ""
}

// displacement returns an outage if the victim route had steady traffic, and its requests are now rejected instead of
// served. This can happen without an edit of the route. For example, the backends may have received a bad release, or a
// JWT issuer may have changed its keys.
//
// The onsets argument lists the possible start times of the outage. A start time fits if, from then on, the route has
// lost at least half its usual traffic, and the rejections have risen by a comparable amount.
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
		// The requests are rejected elsewhere, for example by a new route that takes them first. They no longer reach
		// the route that used to serve them, so look for a drop in that route's total requests.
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
		// The outage is over once the route has regained half of the traffic that it lost. For example, after a fall to
		// 20 % of the normal rate, it must be back at 60 %, so halfway is 0.6.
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

// unusual returns an outage if a route has many rejections of a kind that scanners do not trigger (see isUnusual). This
// rule makes no comparison with earlier traffic, so it also finds a route that has never worked.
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

func (r *Report) rejectionsAt(id terms.BackendID) (all []Failure) {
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
