package handler

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/words"
)

// A backend can pass its check and fail half of its requests. So the status also judges the traffic, in two windows that end
// now. The short one (5 to 10 s) finds a new fault, and the long one (30 to 60 s) finds it at low rates.

// Thresholds. They are no settings: an operator who needs others writes alerts for the metrics.
const (
	minFailures    = 5    // in a window, so that single errors raise no problem
	minFailedShare = 0.05 // as in the alert CirqueErrors
	minTimed       = 5    // responses, before their latency counts
	slowFactor     = 4
	slowBackend    = 0.1 // seconds; below them, a backend is not slow however fast the others are
	slowRoute      = 1.0
	maxOfAKind     = 5 // problems
)

// A window has the traffic between two readings.
type window struct {
	length   time.Duration
	failures map[stats.Cause]uint64
	routes   map[string]stats.Series
	before   map[string]stats.Series // all traffic of the routes before the window
	backends map[lb.BackendID]stats.BackendLoad
	waiting  map[string]int        // requests in the queues of each pool, at the start or the end, whichever is less
	counters map[[3]string]float64 // of watched, by name and the two labels
}

// watched has the counters of requests, connections and log lines that a limit has cost, with their two labels.
var watched = map[string][2]string{
	"lbd_upstream_queued_requests_total": {"pool", "outcome"},
	"lbd_rejected_connections_total":     {"listener", "reason"},
	"lbd_access_log_dropped_lines_total": {},
}

func windowOf(now, then Reading) window {
	w := window{length: now.time.Sub(then.time).Round(time.Second), failures: failuresOf(now.stats), counters: watchedOf(now.stats),
		routes: byName(now.stats.Routes.Since(then.stats.Routes)), before: byName(then.stats.Routes.Series), backends: loadsOf(now.stats)}
	w.waiting = waitingOf(now.stats)
	before := waitingOf(then.stats)
	for pool, n := range w.waiting {
		w.waiting[pool] = min(n, before[pool])
	}
	for cause, n := range failuresOf(then.stats) {
		w.failures[cause] -= min(n, w.failures[cause]) // a worker may have ended
	}
	for key, n := range watchedOf(then.stats) {
		w.counters[key] -= n
	}
	for id, l := range loadsOf(then.stats) {
		w.backends[id] = w.backends[id].Since(l)
	}
	return w
}

func failuresOf(s stats.Stats) map[stats.Cause]uint64 {
	all := map[stats.Cause]uint64{}
	for _, f := range s.Failures {
		all[f.Cause] += f.Count
	}
	return all
}

func waitingOf(s stats.Stats) map[string]int {
	all := map[string]int{}
	for _, l := range s.Backends {
		all[l.ID.Pool] += l.Waiting
	}
	return all
}

func watchedOf(s stats.Stats) map[[3]string]float64 {
	all := map[[3]string]float64{}
	for _, x := range s.Samples {
		if labels, ok := watched[x.Name]; ok {
			all[[3]string{x.Name, x.Label(labels[0]), x.Label(labels[1])}] += x.Value
		}
	}
	return all
}

func byName(all []stats.Series) map[string]stats.Series {
	named := make(map[string]stats.Series, len(all))
	for _, s := range all {
		named[s.Name] = s
	}
	return named
}

// trafficProblems returns the errors, the slowness and the full queues of the two windows.
func trafficProblems(short, long window, backends []admin.Backend) []api.Problem {
	return slices.Concat(some(routeErrors(short, long)), some(backendErrors(short, long, backends)),
		some(slowRoutes(short, long)), some(slowBackends(long, backends)), some(longQueues(short)), some(limitProblems(short, long)))
}

// some bounds the problems of one kind.
func some(all []api.Problem) []api.Problem {
	if n := len(all) - maxOfAKind; n > 0 {
		all[maxOfAKind-1].Text += fmt.Sprintf("; %d more have this problem", n)
	}
	return all[:min(len(all), maxOfAKind)]
}

// A tally has the failures among the requests of a window.
type tally struct {
	window           *window
	failed, requests uint64
}

func (t tally) share() float64 { return float64(t.failed) / float64(max(t.requests, t.failed, 1)) }

// isHigh needs fewer failures if they are a third of the requests, because the balancer soon avoids such a backend.
func (t tally) isHigh() bool {
	return t.failed >= minFailures && t.share() >= minFailedShare || t.failed >= 3 && t.share() >= 1.0/3
}

func (t tally) String() string {
	return fmt.Sprintf("%d of %d requests failed in the last %s", t.failed, max(t.requests, t.failed), t.window.length)
}

// failing returns the tally that shows a problem. The problem ends as soon as so many requests have succeeded that three would have failed.
func failing(short, long tally) (tally, bool) {
	if short.isHigh() {
		return short, true
	}
	return long, long.isHigh() && (short.failed > 0 || float64(short.requests)*long.share() < 3)
}

func routeErrors(short, long window) (all []api.Problem) {
	byRoute := func(w window) map[string]uint64 {
		failed := map[string]uint64{}
		for cause, n := range w.failures {
			failed[cause.Route] += n
		}
		return failed
	}
	inShort, inLong := byRoute(short), byRoute(long)
	for _, route := range largestFirst(inLong) {
		s, l := short.routes[route], long.routes[route]
		t, is := failing(tally{&short, inShort[route], s.Requests()}, tally{&long, inLong[route], l.Requests()})
		if !is {
			continue
		}
		var top stats.Cause
		for cause, n := range t.window.failures {
			if cause.Route == route && cmp.Or(cmp.Compare(n, t.window.failures[top]), cmp.Compare(top.String(), cause.String())) > 0 {
				top = cause
			}
		}
		p := api.Problem{Subject: "route " + route, Kind: "errors", Do: "look for that reason in the access log, and run lbctl events",
			Text: fmt.Sprintf("has errors: %s, %d of them with %s", t, t.window.failures[top], top)}
		if top.Backend != "" {
			p.Do = "lbctl why backend " + lb.BackendID{Pool: top.Pool, Address: top.Backend}.String()
		} else if top.Pool != "" {
			p.Do = "lbctl backend list --pool " + top.Pool
		}
		all = append(all, p)
	}
	return all
}

func largestFirst[K cmp.Ordered](counts map[K]uint64) []K {
	return slices.SortedFunc(maps.Keys(counts), func(a, b K) int { return cmp.Or(cmp.Compare(counts[b], counts[a]), cmp.Compare(a, b)) })
}

func idOf(b admin.Backend) lb.BackendID { return lb.BackendID{Pool: b.Pool, Address: b.Address} }

// isJudged reports whether a backend is in service. The others have a problem already, or an operator has excluded them.
func isJudged(b admin.Backend) bool {
	return !b.Drain && !b.Disable && b.Health != lb.Down.String() && b.Health != lb.Busy.String()
}

// backendErrors includes the attempts that a retry has hidden from the client. An ejected backend gets no requests, so its ejection counts.
func backendErrors(short, long window, backends []admin.Backend) (all []api.Problem) {
	for _, b := range backends {
		s, l := short.backends[idOf(b)], long.backends[idOf(b)]
		t, is := failing(tally{&short, s.Failures, s.Requests}, tally{&long, l.Failures, l.Requests})
		if !isJudged(b) || !is && b.Ejected == nil {
			continue
		}
		text, reasons := "has errors: "+t.String(), t.window.backends[idOf(b)].Reasons
		if !is {
			text, reasons = "is ejected because its requests failed", b.Reasons
		}
		if len(reasons) > 0 {
			text += ", most with " + string(largestFirst(reasons)[0])
		}
		all = append(all, api.Problem{Subject: "backend " + b.ID, Kind: "errors", Text: text, Do: "lbctl why backend " + b.ID + "; fix it, or drain it"})
	}
	return all
}

// quantile returns the bounds of the bucket with that quantile, in seconds. counts are as in a stats.Timing.
func quantile(counts []uint64, share float64) (low, high float64, samples uint64) {
	for _, n := range counts {
		samples += n
	}
	var below uint64
	for i, bound := range stats.TimingBounds[:min(len(counts), len(stats.TimingBounds))] {
		if below += counts[i]; float64(below) >= share*float64(samples) {
			return low, bound, samples
		}
		low = bound
	}
	return low, low, samples
}

// isSlow reports whether three quarters of the responses take longer than slowRoute, and slowFactor times as long as three quarters of
// the usual ones. Expensive requests among cheap ones thus raise no problem.
func isSlow(counts, usual []uint64) (text string, is bool) {
	low, _, samples := quantile(counts, 0.25)
	_, high, usualSamples := quantile(usual, 0.75)
	is = min(samples, usualSamples) >= minTimed && low >= max(slowRoute, slowFactor*high)
	return fmt.Sprintf("is slow: most responses begin after more than %s instead of %s", seconds(low), seconds(high)), is
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// judging returns the short window if it has enough responses to decide, and otherwise the long one.
func judging(short, long *window, responses uint64) *window {
	if responses >= minTimed {
		return short
	}
	return long
}

// slowRoutes compares each route with its own past, because a route for long polls is slow by design.
func slowRoutes(short, long window) (all []api.Problem) {
	for _, route := range slices.Sorted(maps.Keys(long.routes)) {
		recent, usual := short.routes[route], long.before[route]
		s := judging(&short, &long, recent.Requests()).routes[route]
		if usual.Requests() < minTimed { // the node has just started
			usual = short.before[route]
		}
		if text, is := isSlow(s.Buckets[:], usual.Buckets[:]); is {
			all = append(all, api.Problem{Subject: "route " + route, Kind: "slow", Text: text, Do: "lbctl top shows the latency of each backend"})
		}
	}
	return all
}

// slowBackends reports the backends that the balancer of a worker has found slow. It makes no comparison of its own, and
// only omits differences that are too small to call for an operator.
func slowBackends(w window, backends []admin.Backend) (all []api.Problem) {
	for _, b := range backends {
		l := w.backends[idOf(b)]
		if !isJudged(b) || l.Slowness < slowFactor || l.Latency.Total() == 0 {
			continue
		}
		if slowest, _, _ := quantile(l.Latency.Counts, 1); slowest >= slowBackend {
			text := fmt.Sprintf("is slow: its responses take at least %d times as long as they did, or as those of most of its pool; some took more than %s",
				l.Slowness, seconds(slowest))
			all = append(all, api.Problem{Subject: "backend " + b.ID, Kind: "slow", Text: text, Do: "lbctl top shows its latency; fix it, or drain it"})
		}
	}
	return all
}

// longQueues reports the pools whose requests wait for a second or more, which follows from Little's law.
func longQueues(w window) (all []api.Problem) {
	served := map[string]uint64{}
	for id, l := range w.backends {
		served[id.Pool] += l.Requests
	}
	for _, pool := range slices.Sorted(maps.Keys(w.waiting)) {
		n := w.waiting[pool]
		if wait := w.length * time.Duration(n) / time.Duration(max(served[pool], 1)); n >= minFailures && wait >= time.Second {
			all = append(all, api.Problem{Subject: "pool " + pool, Kind: "queue", Do: queueFix(pool),
				Text: fmt.Sprintf("has a full queue: %d requests wait for a free backend, each for about %s", n, wait.Round(time.Second))})
		}
	}
	return all
}

func queueFix(pool string) string {
	return "lbctl backend list --pool " + pool + "; add backends, or raise the limits in `connections` of the pool"
}

// limitProblems reports the limits that are still being reached, and have been a few times.
func limitProblems(short, long window) (all []api.Problem) {
	for _, key := range slices.SortedFunc(maps.Keys(long.counters), func(a, b [3]string) int { return slices.Compare(a[:], b[:]) }) {
		n, object, cause := int(long.counters[key]), key[1], key[2]
		if n < minFailures || short.counters[key] == 0 {
			continue
		}
		p, within := api.Problem{Kind: "limit " + cause}, " in the last "+long.length.String()
		switch cause {
		case "full", "timeout":
			p.Subject, p.Text = "pool "+object, "has a full queue: "+words.Plural(n, "request")+" found no free backend"+within
			p.Do = queueFix(object)
		case string(lb.ConnectionLimit), string(lb.NoDescriptors), string(lb.MemoryLimit):
			p.Subject, p.Text = "listener "+object, "rejected "+words.Plural(n, "connection")+" with "+cause+within
			p.Do = "lbctl top; raise limits.connections, LimitNOFILE= or limits.memory, or add a node"
		case "":
			p.Subject, p.Text, p.Do = "access log", "lost "+words.Plural(n, "line")+within, "check whether its disk is full or slow, or its syslog server fails"
		default:
			continue
		}
		all = append(all, p)
	}
	return all
}

// maxProblemSamples bounds the series of lbd_problem.
const maxProblemSamples = 50

// problemSamples lets an alert fire for each problem of the status.
func problemSamples(problems []api.Problem) []stats.Sample {
	all, seen := []stats.Sample{{Name: "lbd_node_problems", Gauge: true, Value: float64(len(problems))}}, map[string]bool{}
	for _, p := range problems {
		if !seen[p.Subject] && len(seen) < maxProblemSamples {
			all, seen[p.Subject] = append(all, stats.Sample{Name: "lbd_problem", Labels: []string{"subject", p.Subject}, Gauge: true, Value: 1}), true
		}
	}
	return all
}
