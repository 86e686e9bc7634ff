package verdict

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// History counts a node's requests in each step of the last hour. The exported fields pass to the next supervisor as
// JSON, so that an upgrade hides no problem. Call Begin first. A History is not safe for concurrent use.
type History struct {
	StepBegan time.Time                `json:"step_began"`
	Routes    map[string]*routeHistory `json:"routes"`
	Caches    map[string]*cacheHistory `json:"caches"`
	Failures  []*failureHistory        `json:"failures"`
	Changes   []Change                 `json:"changes"` // newest first
	Edits     map[string]*Edit         `json:"edits"`
	// Places and Hosts hold the attempts from which outages are found; see rule_outages.go. Clients choose the hosts, so
	// these have a table of their own.
	Places map[string]*placeHistory `json:"places"`
	Hosts  map[string]*placeHistory `json:"hosts"`
	Age    int                      `json:"age"` // complete steps since the first served attempt, up to keptSteps

	retired      map[string]*retiredLabel
	namedHosts   map[string]bool
	lastFailures map[terms.BackendID]*lastFailure

	last     reading
	recent   [2]reading // counter snapshots from the start of the previous and the current step
	marks    [2]reading // the last two snapshots for Report.Long, taken every markEvery steps
	advances int
}

// Bounds on a History. A series takes up to 3 KiB. Routes need no bound, because they come from a stats.Breakdown.
const (
	maxCaches  = stats.MaxSeries
	maxCauses  = stats.MaxFailures / 2 // applies separately to errors and to rejections
	maxChanges = 32
	maxEdits   = 1000 // of routes without traffic
	markEvery  = 6
)

type reading struct {
	time  time.Time
	stats stats.Stats
}

// asBaseline omits the large parts that no Window compares with. A History keeps four baselines, and with thousands of
// sites, these parts would take most of its memory.
func (r reading) asBaseline() reading {
	var samples []stats.Sample
	for _, s := range r.stats.Samples {
		if s.Buckets == nil && !slices.Contains(countersOfPools, s.Name) {
			samples = append(samples, s)
		}
	}
	r.stats.Samples, r.stats.Attempts, r.stats.Hosts = samples, nil, stats.Breakdown{}
	return r
}

var countersOfPools = []stats.Metric{
	stats.MetricRequests, stats.MetricRequestErrors, stats.MetricRequestBodyBytes, stats.MetricResponseBodyBytes,
}

// A series holds a count for each step, newest first. Trailing zeros are left out.
type series []uint32

type routeHistory struct {
	Requests, Served, Displacing series
	IsGone                       bool `json:",omitempty"` // the configuration no longer has this label
}

type cacheHistory struct{ Hits, Misses series }

type failureHistory struct {
	Cause  stats.Cause
	Counts series
}

func (s *series) add(n uint64) {
	if n == 0 {
		return
	}
	if len(*s) == 0 {
		*s = series{0}
	}
	(*s)[0] = uint32(min(uint64((*s)[0])+n, math.MaxUint32))
}

func (s *series) merge(more series) {
	*s = append(*s, make(series, max(len(more)-len(*s), 0))...)
	for step, n := range more {
		(*s)[step] = uint32(min(uint64((*s)[step])+uint64(n), math.MaxUint32))
	}
}

// shift makes all counts older by n steps, and reports whether no count is left.
func shift(n int, all ...*series) (empty bool) {
	empty = true
	for _, s := range all {
		kept := (*s)[:min(len(*s), steps-n)]
		for len(kept) > 0 && kept[len(kept)-1] == 0 {
			kept = kept[:len(kept)-1]
		}
		*s = nil
		if len(kept) > 0 {
			*s, empty = slices.Insert(kept, 0, make(series, n)...), false
		}
	}
	return empty
}

func (s series) counts() (c Counts) {
	for band := range c {
		for step := firstStep[band]; step < min(firstStep[band+1], len(s)); step++ {
			c[band] += float64(s[step])
		}
	}
	return c
}

// Begin sets the baseline counters from which the history continues.
func (h *History) Begin(now time.Time, s stats.Stats) {
	if h.Routes == nil || h.Caches == nil || h.Edits == nil {
		*h = History{Routes: map[string]*routeHistory{}, Caches: map[string]*cacheHistory{}, Edits: map[string]*Edit{},
			namedHosts: h.namedHosts} // Configured may come first
	}
	if h.Places == nil || h.Hosts == nil || h.stepsUntil(now) > usualSteps {
		h.ForgetPlaces()
	}
	h.age(h.stepsUntil(now))
	h.last = reading{now, s}
	first := h.last.asBaseline()
	h.StepBegan, h.recent, h.marks = now, [2]reading{first, first}, [2]reading{first, first}
}

// Add adds the requests since the previous reading to the current step.
func (h *History) Add(now time.Time, s stats.Stats) {
	then := h.last.stats
	if s.Routes.Total < then.Routes.Total { // a concurrent reader has already added newer counters
		return
	}
	h.last = reading{now, s}
	h.noteLastFailures(s.Backends)
	failures, failed := map[stats.Cause]uint64{}, map[string]uint64{}
	for cause, n := range failuresSince(s, then) {
		failed[cause.Route] += n
		cause.Route = h.currentLabel(cause.Route)
		failures[cause] += n
	}
	h.addFailures(failures)
	for _, more := range s.Routes.Since(then.Routes) {
		// Exclude the known failures from the served requests, because the status class alone can mislead. A rejected
		// gRPC call has status 200, and a redirect loop has 301.
		requests := more.Requests()
		served := min(more.Classes[1]+more.Classes[2]+more.Classes[3], requests-min(requests, failed[more.Name]))
		label := h.currentLabel(more.Name)
		route := entry(h.Routes, label)
		route.Requests.add(requests)
		route.Served.add(served)
		if edit := h.Edits[label]; edit != nil {
			edit.ServedSince += float64(served)
		}
	}
	h.addAttempts(s.Attempts, then.Attempts)
	for labels, n := range samplesSince(s, then, stats.MetricCacheRequests, "pool", "result") {
		switch pool, result := labels[0], labels[1]; {
		case h.Caches[pool] == nil && len(h.Caches) >= maxCaches:
		case stats.SavesRequest(result):
			entry(h.Caches, pool).Hits.add(uint64(n))
		default:
			entry(h.Caches, pool).Misses.add(uint64(n))
		}
	}
}

// addFailures adds counts to the current step, and overwrites the map that it is given. Errors and rejections have separate
// limits, beyond which the least recently seen causes are forgotten.
func (h *History) addFailures(counts map[stats.Cause]uint64) {
	for _, f := range h.Failures {
		f.Counts.add(counts[f.Cause])
		delete(counts, f.Cause)
	}
	for cause, n := range counts {
		f := &failureHistory{Cause: cause}
		f.Counts.add(n)
		h.Failures = append(h.Failures, f)
	}
	if len(counts) == 0 || len(h.Failures) <= maxCauses {
		return
	}
	slices.SortFunc(h.Failures, func(a, b *failureHistory) int { return slices.Compare(b.Counts, a.Counts) })
	alike := map[bool]int{}
	h.Failures = slices.DeleteFunc(h.Failures, func(f *failureHistory) bool {
		alike[f.Cause.Rejected]++
		return alike[f.Cause.Rejected] > maxCauses
	})
}

// Advance ends the current step with these counters.
func (h *History) Advance(now time.Time, s stats.Stats) {
	h.age(h.stepsUntil(now) - 1) // skip any steps that were missed while the supervisor was stalled
	h.Add(now, s)
	h.age(1)
	h.advancePlaces(now)
	h.StepBegan, h.recent = now, [2]reading{h.recent[1], h.last.asBaseline()}
	h.advances++
	if h.advances%markEvery == 0 {
		h.marks = [2]reading{h.marks[1], h.recent[1]}
	}
}

func (h *History) elapsed() time.Duration { return min(max(h.last.time.Sub(h.StepBegan), 0), 2*Step) }

func (h *History) stepsUntil(now time.Time) int {
	return int(min(now.Sub(h.StepBegan).Round(Step)/Step, time.Duration(steps)))
}

func (h *History) age(n int) {
	if n <= 0 {
		return
	}
	maps.DeleteFunc(h.Routes, func(_ string, r *routeHistory) bool { return shift(n, &r.Requests, &r.Served, &r.Displacing) })
	maps.DeleteFunc(h.Caches, func(_ string, c *cacheHistory) bool { return shift(n, &c.Hits, &c.Misses) })
	h.Failures = slices.DeleteFunc(h.Failures, func(f *failureHistory) bool { return shift(n, &f.Counts) })
	for i := range h.Changes {
		h.Changes[i].Step += n
	}
	for _, e := range h.Edits {
		e.Step += n
	}
	for _, r := range h.retired {
		r.age += n
	}
	maps.DeleteFunc(h.retired, func(_ string, r *retiredLabel) bool { return r.age >= steps })
	h.Changes = slices.DeleteFunc(h.Changes, func(c Change) bool { return c.Step >= steps })
	maps.DeleteFunc(h.Edits, func(_ string, e *Edit) bool { return e.Step >= steps })
}

// Changed records a configuration change. The edits argument comes from EditedRoutes. Call Add first, so that earlier
// requests are not counted as coming after the change.
func (h *History) Changed(text string, edits map[string]Edit) {
	change := Change{Text: text}
	h.Changes = slices.Insert(h.Changes[:min(len(h.Changes), maxChanges-1)], 0, change)
	for name, edit := range edits {
		route := h.Routes[name]
		if route == nil && len(h.Edits) >= maxEdits {
			continue
		}
		edit.Change, edit.Elapsed = change, h.elapsed()
		if route != nil && len(route.Served) > 0 {
			recent := route.Served[:min(len(route.Served), int(15*time.Minute/Step))]
			counts := recent.counts()
			edit.ServedBefore = counts.last(bands)
			edit.UsualRate = edit.ServedBefore / (Step.Seconds() * float64(len(recent)))
		}
		h.Edits[name] = &edit
	}
}

// Report describes the traffic up to the last reading of the counters. The pools argument maps each route to its pool.
//
// Only the backends in the inService map are reported. The caller leaves out those that already have a problem, or that
// an operator has excluded. A map value is true if a hash or session affinity selects the backend (see Backend.Bound).
func (h *History) Report(node string, inService map[terms.BackendID]bool, pools map[string]string) *Report {
	r := &Report{Node: node, Elapsed: h.elapsed(), Changes: slices.Clone(h.Changes), Outages: h.outages(),
		Routes: make(map[string]Route, len(h.Routes)), Caches: map[string]Cache{}, Edits: map[string]Edit{},
		Short: windowOf(h.last, h.recent[0], inService), Long: windowOf(h.last, h.marks[0], inService)}
	h.addStreaks(r, inService)
	h.renameLatencies(&r.Short)
	h.renameLatencies(&r.Long)
	hasSeries := make(map[string]bool, len(h.last.stats.Routes.Series))
	for i := range h.last.stats.Routes.Series {
		hasSeries[h.last.stats.Routes.Series[i].Name] = true
	}
	errorsOf := h.errorsByRoute()
	for name, route := range h.Routes {
		// After a rename of many routes, the old labels fill the workers' table, and the new ones count as stats.Other.
		isUncounted := route.IsGone || name == stats.Other || hasSeries[stats.Other] && !hasSeries[name]
		r.Routes[name] = Route{route.Requests.counts(), route.Served.counts(), route.Displacing.counts(), pools[name], isUncounted,
			errorAge(errorsOf[name])}
		if edit := h.Edits[name]; edit != nil {
			r.Edits[name] = *edit
		}
	}
	for pool, cache := range h.Caches {
		r.Caches[pool] = Cache{cache.Hits.counts(), cache.Misses.counts()}
	}
	for _, f := range h.Failures {
		r.Failures = append(r.Failures, Failure{f.Cause, f.Counts.counts()})
	}
	return r
}

// errorsByRoute adds up each route's failures, without the rejections.
func (h *History) errorsByRoute() map[string]series {
	all := map[string]series{}
	for _, f := range h.Failures {
		if !f.Cause.Rejected {
			sum := all[f.Cause.Route]
			sum.merge(f.Counts)
			all[f.Cause.Route] = sum
		}
	}
	return all
}

// errorAge returns Route.ErrorAge. The errors began where their excess over the rare rate, summed back from now, is greatest.
func errorAge(failed series) (age int) {
	if len(failed) == 0 {
		return 0
	}
	c := failed.counts()
	rare := max(c.last(minuteBands)/minuteBands, c[0], c[1]) / rareFactor
	var excess, greatest float64
	for step := 0; step < len(failed) && rare > 0; step++ {
		if excess += float64(failed[step]) - rare; excess > greatest {
			greatest, age = excess, step
		}
	}
	return age
}
