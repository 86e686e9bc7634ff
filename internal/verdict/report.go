package verdict

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// Report describes the recent traffic of one node, or the summed traffic of several nodes. The only text from clients in
// a Report is the names of hosts that have been served; see stats.Place.
type Report struct {
	Node    string        `json:"node"`
	Elapsed time.Duration `json:"elapsed"` // time elapsed in the current step

	Routes   map[string]Route `json:"routes,omitempty"`
	Failures []Failure        `json:"failures,omitempty"`
	Caches   map[string]Cache `json:"caches,omitempty"`  // by pool
	Changes  []Change         `json:"changes,omitempty"` // newest first
	Edits    map[string]Edit  `json:"edits,omitempty"`   // the latest edit of each route
	Outages  []Outage         `json:"outages,omitempty"`

	Stalls map[string]map[string]Stall `json:"stalls,omitempty"` // by L4 service and the address of its backend

	Short Window `json:"short"` // the last 5 to 10 s, which reveal a new fault quickly
	Long  Window `json:"long"`  // the last 30 to 60 s, which reveal a fault at low request rates

	// Only a sum has these; see summarize.
	suspects     []terms.BackendID // the backends that may have a problem, sorted
	pools        map[string]poolSummary
	rejectionsAt map[terms.BackendID][]Failure
}

// Route counts the requests of a route.
type Route struct {
	Requests   Counts `json:"requests"`
	Served     Counts `json:"served"`              // neither failed nor rejected
	Displacing Counts `json:"displacing,omitzero"` // the errors among stats.Attempts.Displacing
	Pool       string `json:"pool,omitempty"`      // the pool that the route sends requests to
	// IsUncounted means that the route's requests may now count under another name, so a lack of them proves nothing.
	IsUncounted bool `json:"uncounted,omitempty"`
	// ErrorAge is the number of steps since the route's errors were last rare, or 0. Older bands are too wide to show that.
	ErrorAge int `json:"error_age,omitempty"`
}

// Failure counts the requests that have failed for one cause.
type Failure struct {
	Cause  stats.Cause `json:"cause"`
	Counts Counts      `json:"counts"`
}

// Cache counts the requests on routes with a cache.
type Cache struct {
	Hits   Counts `json:"hits"`
	Misses Counts `json:"misses"`
}

// Change is a new generation of the configuration.
type Change struct {
	Text string `json:"text"` // such as "generation 4@edge-1 (apply by alice)"
	Step int    `json:"step"` // how many steps ago the change took effect
}

// Edit describes how a configuration change affects one route. An Edit keeps its own counts of the requests before and
// after the change. The time bands in Counts are too coarse for that, because the change falls in the middle of a band.
type Edit struct {
	Change
	Elapsed      time.Duration `json:"elapsed"`            // how far into its step the change took effect
	Narrowed     bool          `json:"narrowed,omitempty"` // some of the route's requests may now go elsewhere
	Altered      bool          `json:"altered,omitempty"`  // the route's filters or target have changed
	ServedBefore float64       `json:"served_before"`
	UsualRate    float64       `json:"usual_rate"` // requests served per second before the change
	ServedSince  float64       `json:"served_since"`
}

// A Window holds recent details that are too large to keep for an hour.
type Window struct {
	Length   time.Duration               `json:"length"`
	Latency  map[string]Latency          `json:"latency,omitempty"`  // by route
	Backends map[terms.BackendID]Backend `json:"backends,omitempty"` // backends in service that had requests or are ejected
	Queues   map[string]Queue            `json:"queues,omitempty"`   // by pool
	Limits   []Limit                     `json:"limits,omitempty"`

	pools map[string]Backend // the sums of Backends; see Report.summarize
}

// Latency holds two histograms of response times.
type Latency struct {
	Now   *stats.Timing `json:"now"`
	Usual *stats.Timing `json:"usual"` // all requests before the window
}

// Backend counts the attempts at a backend, including those that a retry has hidden from the client.
type Backend struct {
	Requests float64              `json:"requests"`
	Failures float64              `json:"failures,omitempty"`
	Rejected float64              `json:"rejected,omitempty"` // attempts answered with a 4xx
	Reasons  map[lb.Reason]uint64 `json:"reasons,omitempty"`  // why attempts have failed
	Ejected  bool                 `json:"ejected,omitempty"`
	Slowness int                  `json:"slowness,omitempty"` // as in stats.BackendLoad
	Slowest  float64              `json:"slowest,omitempty"`  // lower bound on the slowest response, in seconds
	Streak   float64              `json:"streak,omitempty"`   // attempts since the last of the Failures; only in Report.Long
	// Bound means that a hash or session affinity selects the backend, so the backend's requests are not a fair sample
	// of the pool's requests.
	Bound bool `json:"bound,omitempty"`
}

// Limit counts the connections or log lines that were dropped because of a limit, or the bodies that were not buffered.
type Limit struct {
	Object string  `json:"object"` // a listener, a pool, or "" for the access log
	Cause  string  `json:"cause"`
	Count  float64 `json:"count"`
}

// MaskClients replaces the addresses of clients with their networks, because the texts of problems end up in events and in
// lbd's own log. A nil mask changes nothing.
func (r *Report) MaskClients(mask *clientaddr.Mask) {
	if mask == nil {
		return
	}
	for _, w := range []*Window{&r.Short, &r.Long} {
		for pool, q := range w.Queues {
			networks := map[netip.Addr]int{}
			for client, n := range q.Clients {
				networks[mask.Addr(client)] += n
			}
			q.Clients = networks
			w.Queues[pool] = q
		}
	}
}

// sum adds up reports, and does not change them.
func sum(reports []*Report) *Report {
	var total *Report
	if len(reports) == 1 { // sharing the maps saves most of the time that a single node needs for its verdict
		total = new(*reports[0])
		total.Edits = maps.Clone(total.Edits)
	} else {
		total = addAll(reports)
	}
	failures := map[stats.Cause]*Counts{}
	for _, r := range reports {
		for i := range r.Failures {
			entry(failures, r.Failures[i].Cause).add(&r.Failures[i].Counts)
		}
	}
	total.Failures = sortedFailures(failures)
	total.summarize()
	return total
}

// addAll adds up everything but the failures.
func addAll(reports []*Report) *Report {
	total := new(Report)
	for _, r := range reports {
		total.Elapsed += r.Elapsed / time.Duration(len(reports))
		total.Changes = append(total.Changes, r.Changes...)
		merge(&total.Routes, r.Routes, func(sum *Route, more Route) {
			sum.Pool = cmp.Or(sum.Pool, more.Pool)
			sum.IsUncounted = sum.IsUncounted || more.IsUncounted
			sum.ErrorAge = min(cmp.Or(sum.ErrorAge, more.ErrorAge), cmp.Or(more.ErrorAge, sum.ErrorAge))
			sum.Requests.add(&more.Requests)
			sum.Served.add(&more.Served)
			sum.Displacing.add(&more.Displacing)
		})
		merge(&total.Caches, r.Caches, func(sum *Cache, more Cache) {
			sum.Hits.add(&more.Hits)
			sum.Misses.add(&more.Misses)
		})
		merge(&total.Edits, r.Edits, (*Edit).add)
		total.Outages = addOutages(total.Outages, r.Outages)
		merge(&total.Stalls, r.Stalls, addStalls)
		total.Short.add(r.Short)
		total.Long.add(r.Long)
	}
	slices.SortStableFunc(total.Changes, func(a, b Change) int { return cmp.Compare(a.Step, b.Step) })
	return total
}

// add merges another node's Edit of the same route into e. If the nodes applied their edits within two minutes of each
// other, they count as the same edit. The counts are then added up, and the earlier Change is kept. Otherwise they
// count as different edits, and only the later one is kept.
func (e *Edit) add(more Edit) {
	const rollout = int(2 * time.Minute / Step)
	switch {
	case e.Text == "" || more.Step < e.Step-rollout:
		*e = more
	case more.Step <= e.Step+rollout:
		if more.Step > e.Step {
			e.Change, e.Elapsed = more.Change, more.Elapsed
		}
		e.ServedBefore += more.ServedBefore
		e.UsualRate += more.UsualRate
		e.ServedSince += more.ServedSince
	}
}

func (w *Window) add(more Window) {
	w.Length = max(w.Length, more.Length)
	w.Limits = append(w.Limits, more.Limits...)
	merge(&w.Latency, more.Latency, func(sum *Latency, l Latency) { *sum = Latency{sum.Now.Add(l.Now), sum.Usual.Add(l.Usual)} })
	merge(&w.Queues, more.Queues, (*Queue).add)
	merge(&w.Backends, more.Backends, func(sum *Backend, b Backend) {
		sum.Requests, sum.Failures, sum.Rejected = sum.Requests+b.Requests, sum.Failures+b.Failures, sum.Rejected+b.Rejected
		sum.Streak += b.Streak
		sum.Ejected, sum.Bound = sum.Ejected || b.Ejected, sum.Bound || b.Bound
		if b.Slowness > sum.Slowness {
			sum.Slowness, sum.Slowest = b.Slowness, b.Slowest
		}
		merge(&sum.Reasons, b.Reasons, func(sum *uint64, n uint64) { *sum += n })
	})
}

// merge adds each value in more to the value with the same key in *sums, which may be nil.
func merge[K comparable, V any](sums *map[K]V, more map[K]V, add func(sum *V, more V)) {
	for key, value := range more {
		if *sums == nil {
			*sums = make(map[K]V, len(more))
		}
		sum := (*sums)[key]
		add(&sum, value)
		(*sums)[key] = sum
	}
}

// entry returns the value for a key, and first creates the value if the key is missing.
func entry[K comparable, V any](m map[K]*V, key K) *V {
	if m[key] == nil {
		m[key] = new(V)
	}
	return m[key]
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// sortedFailures returns the failures in a fixed order, so that a problem keeps its subject from one status to the
// next.
func sortedFailures(counts map[stats.Cause]*Counts) (all []Failure) {
	for _, cause := range slices.SortedFunc(maps.Keys(counts), compareCauses) {
		all = append(all, Failure{cause, *counts[cause]})
	}
	return all
}

func compareCauses(a, b stats.Cause) int {
	return cmp.Or(cmp.Compare(a.Route, b.Route), cmp.Compare(a.Status, b.Status), cmp.Compare(a.GRPC, b.GRPC),
		cmp.Compare(a.Reason, b.Reason), cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Backend, b.Backend))
}
