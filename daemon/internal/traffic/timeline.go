// Package traffic watches a node's traffic over time, so that package verdict can judge it and the dashboard can draw it.
// [Timeline] follows the proxy, and [ServiceWatch] the L4 services.
package traffic

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/atomicfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/verdict"
)

// The timeline keeps the rates of the last hour, so that a newly opened dashboard can show graphs at once. The timeline
// also keeps the history from which package verdict judges the traffic.
//
// The counters come from the supervisor, so no point is lost when a worker exits. A file passes the points to the next
// supervisor. All methods may be called concurrently. Start at Timeline.Run.

const (
	step      = admin.PointStep
	span      = time.Hour
	maxPoints = int(span / step)
	saveEvery = 12 // points between saves; a supervisor crash loses at most this many
	// minWindow is the shortest interval over which to compute a rate. If the last reading is younger than this,
	// Timeline.Earlier returns the reading before it.
	minWindow = 2 * time.Second
)

// TimelineOptions configures where a Timeline reads its data and saves its points.
type TimelineOptions struct {
	Workers     TimelineWorkers
	Packets     func() []stats.Sample // lbd_xdp_packets_total
	File        string                // the file in which the points are saved
	HistoryFile string
	Now         func() time.Time // the clock that timestamps the readings
	Log         *slog.Logger
}

// TimelineWorkers supplies the counters of all workers. supervisor.Supervisor implements it.
type TimelineWorkers interface {
	Stats() stats.Stats     // requests fresh counters from the workers
	LastStats() stats.Stats // returns cached counters, without waking any worker
}

// Reading holds a node's counters at one moment. Do not modify them.
type Reading struct {
	Time    time.Time
	Stats   stats.Stats
	Packets []stats.Sample
}

// Timeline computes a point from each pair of consecutive readings.
type Timeline struct {
	options TimelineOptions
	stepped chan stats.Stats
	begun   chan struct{} // closed when Run has begun the history
	// ClusterProblems is what was last found in the combined traffic of all nodes.
	ClusterProblems atomic.Pointer[[]api.Problem]

	mu           sync.Mutex    // guards the fields below
	points       []admin.Point // oldest first
	added        int           // points added so far, including those loaded from the file
	last, before Reading       // zero until Run begins
	marks        [2]Reading    // see LastMinutes
	history      verdict.History
	pools        map[string]string // pool name by route label
	change       string            // description of a recent change, to be attached to the next point
}

// NewTimeline returns a Timeline that starts with the previous supervisor's points.
func NewTimeline(o TimelineOptions) *Timeline {
	r := &Timeline{options: o, stepped: make(chan stats.Stats, 1), begun: make(chan struct{})}
	var saved []admin.Point
	if !r.load(o.File, &saved) {
		saved = nil
	}
	if !r.load(o.HistoryFile, &r.history) {
		r.history = verdict.History{}
	}
	for _, p := range saved {
		r.add(p)
	}
	return r
}

func (r *Timeline) load(file string, into any) bool {
	text, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(text, into)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.options.Log.Warn("the traffic of the last hour is lost", "err", err)
	}
	return err == nil
}

// Run adds points until ctx is done. The workers must be running.
//
// The configuration may have changed since the previous supervisor ran. In that case, `generation` names the new
// configuration, and `edits` describes the changed routes (see verdict.EditedRoutes).
func (r *Timeline) Run(ctx context.Context, generation string, edits map[string]verdict.Edit) {
	defer r.save()
	first := r.reading(r.options.Workers.Stats)
	r.mu.Lock()
	r.before, r.last = first, first
	r.marks = [2]Reading{first.asMark(), first.asMark()}
	r.history.Begin(first.Time, first.Stats)
	if len(r.points) > 0 {
		what := "the upgrade or restart of lbd"
		if generation != "" {
			what = "generation " + generation
		}
		r.change = what + " at " + first.Time.UTC().Format(time.TimeOnly) + " UTC"
		r.history.Changed(r.change, edits)
	}
	r.mu.Unlock()
	close(r.begun)
	for n, then, busy := 1, totalsOf(first), false; ; n++ {
		select {
		case <-ctx.Done():
			if busy { // the next supervisor counts from its own start, so the step in progress would be lost
				r.Count(r.options.Workers.Stats())
			}
			return
		case <-pace.After(step):
		}
		// The cached counters are exact while the workers are idle. If there is traffic, fetch fresh counters, because the
		// cached ones can be 10 s old and would distort the rates.
		var reading Reading
		var now totals
		if !busy {
			reading = r.reading(r.options.Workers.LastStats)
			now = totalsOf(reading)
		}
		if busy || now.ended != then.ended {
			reading = r.reading(r.options.Workers.Stats)
			now = totalsOf(reading)
		}
		r.mu.Lock()
		r.before, r.last = r.last, reading
		if n%markEvery == 0 {
			r.marks = [2]Reading{r.marks[1], reading.asMark()}
		}
		point := now.since(then)
		point.Change, r.change = r.change, ""
		r.add(point)
		r.history.Advance(reading.Time, reading.Stats)
		r.mu.Unlock()
		select {
		case r.stepped <- reading.Stats:
		default:
		}
		then, busy = now, now.ended != then.ended
		if n%saveEvery == 0 {
			r.save()
		}
	}
}

// Steps delivers the counters after each new point.
func (r *Timeline) Steps() <-chan stats.Stats { return r.stepped }

// reading takes the time first, because the workers read their counters at once, and decoding them can take long.
func (r *Timeline) reading(read func() stats.Stats) Reading {
	return Reading{Time: r.options.Now(), Packets: r.options.Packets(), Stats: read()}
}

// add appends a point. It removes the points that are too old, and any points that lie in the future because the clock
// was set back.
func (r *Timeline) add(p admin.Point) {
	r.points = slices.DeleteFunc(r.points, func(o admin.Point) bool { return o.Time >= p.Time || o.Time <= p.Time-span.Milliseconds() })
	r.points = append(slices.Delete(r.points, 0, max(0, len(r.points)+1-maxPoints)), p)
	r.added++
}

func (r *Timeline) save() {
	for file, content := range map[string]any{r.options.File: &r.points, r.options.HistoryFile: &r.history} {
		r.mu.Lock()
		text, err := json.Marshal(content)
		r.mu.Unlock()
		if err == nil {
			err = atomicfile.Write(file, text, 0o600)
		}
		if err != nil {
			r.options.Log.Warn("the traffic of the last hour will not survive a restart", "err", err)
		}
	}
}

// Points returns the points added since position `after`, oldest first, and the position to pass to the next call. Pass
// 0 to get all points.
func (r *Timeline) Points(after int) (points []admin.Point, last int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.points[max(0, len(r.points)-(r.added-after)):]), r.added
}

// Last returns the counters of the newest point.
func (r *Timeline) Last() Reading {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last
}

// Earlier returns the counters from a few seconds ago, from which current rates can be computed. The second result is
// false until Run has begun.
func (r *Timeline) Earlier() (Reading, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.options.Now().Sub(r.last.Time) < minWindow {
		return r.before, true
	}
	return r.last, !r.last.Time.IsZero()
}

// Count updates the history with s. It does nothing until Run has begun.
func (r *Timeline) Count(s stats.Stats) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.last.Time.IsZero() {
		r.history.Add(r.options.Now(), s)
	}
}

// changed marks a change in the graphs and in the history.
func (r *Timeline) changed(text string, edits map[string]verdict.Edit) {
	if len(edits) > 0 {
		r.Count(r.options.Workers.Stats())
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.change = text
	if !r.last.Time.IsZero() {
		r.history.Changed(text, edits)
	}
}

// maxLabelledRoutes limits the size of Timeline.pools, which maps routes to their pools. The map allows a slow route to
// be reported as part of its pool's problem. A slow route that is not in the map is reported separately.
const maxLabelledRoutes = 10_000

// configured tells the timeline which routes and listeners exist. before is the previous configuration, or nil.
func (r *Timeline) configured(before, c *config.Config) {
	pools := map[string]string{}
	for _, route := range c.Routes[:min(len(c.Routes), maxLabelledRoutes)] {
		pools[route.Label()] = route.Pool
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pools = pools
	r.history.Configured(before, c)
}

// ForgetPlaces calls verdict.History.ForgetPlaces.
func (r *Timeline) ForgetPlaces() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.history.ForgetPlaces()
}

// Report implements verdict.History.Report. The report is empty until Run has begun.
func (r *Timeline) Report(node string, inService map[terms.BackendID]bool) *verdict.Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.last.Time.IsZero() {
		return &verdict.Report{Node: node}
	}
	return r.history.Report(node, inService, r.pools)
}

// Toll implements verdict.History.Toll.
func (r *Timeline) Toll(subject api.Subject, kind string, notBefore time.Time) verdict.Toll {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.history.Toll(subject, kind, notBefore)
}

// maxLines is the maximum number of lines that one graph shows at any point in time.
const maxLines = 8

// totals holds the cumulative counters that a point needs.
type totals struct {
	time              time.Time
	classes           map[string]float64 // requests by code_class
	requests, errors  map[string]float64 // by listener
	packets           map[string]float64 // by verdict
	ended             float64            // requests and connections
	latency           *stats.Timing
	cacheable, cached float64
}

func totalsOf(r Reading) totals {
	t := totals{
		time: r.Time, classes: map[string]float64{}, requests: map[string]float64{}, errors: map[string]float64{},
		packets: map[string]float64{},
	}
	for _, x := range r.Packets {
		t.packets[x.Label("verdict")] += x.Value
	}
	for _, x := range r.Stats.Samples {
		listener := x.Label("listener")
		// Skip the internal listeners that serve other nodes. Their names are in parentheses.
		if strings.HasPrefix(listener, "(") {
			continue
		}
		switch x.Name {
		case stats.MetricRequests:
			t.requests[listener] += x.Value
			t.ended += x.Value
			t.classes[x.Label("code_class")] += x.Value
		case stats.MetricRequestErrors:
			t.errors[listener] += x.Value
		case stats.MetricCacheRequests:
			t.cacheable += x.Value
			if stats.SavesRequest(x.Label("result")) {
				t.cached += x.Value
			}
		case stats.MetricRequestDuration:
			t.latency = t.latency.Add(x.Timing)
		}
	}
	return t
}

// since returns the point for the interval between the earlier totals `then` and t.
func (t totals) since(then totals) admin.Point {
	seconds := max(t.time.Sub(then.time), time.Millisecond).Seconds()
	p := admin.Point{Time: t.time.UnixMilli(), Requests: rates(t.requests, then.requests, seconds),
		Classes: rates(t.classes, then.classes, seconds),
		Errors:  rates(t.errors, then.errors, seconds), Packets: rates(t.packets, then.packets, seconds)}
	if l := t.latency.Since(then.latency); l.Total() > 0 {
		p.Latency = []float32{float32(l.Percentile(0.5)), float32(l.Percentile(0.9)), float32(l.Percentile(0.99))}
	}
	if all := t.cacheable - then.cacheable; all > 0 {
		p.HitRatio = new(float32(min(max(t.cached-then.cached, 0)/all, 1)))
	}
	return p
}

// rates returns the increase per second of each counter that has risen. The result has at most maxLines entries: the
// highest rates are listed by name, and the rest are added up under stats.Other.
func rates(now, then map[string]float64, seconds float64) (out map[string]float32) {
	rise := func(name string) float64 { return now[name] - then[name] }
	names := slices.SortedFunc(maps.Keys(now), func(a, b string) int { return cmp.Or(cmp.Compare(rise(b), rise(a)), cmp.Compare(a, b)) })
	for i, name := range names {
		rate := min(rise(name)/seconds, maxRate)
		if rate <= 0 {
			break
		}
		if out == nil {
			out = map[string]float32{}
		}
		if i >= maxLines-1 || len(name) > maxName {
			name = stats.Other
		}
		out[name] += float32(rate)
	}
	return out
}

// Bounds on what a compromised worker can put into a point.
const (
	maxRate = 1e12
	maxName = 253
)
