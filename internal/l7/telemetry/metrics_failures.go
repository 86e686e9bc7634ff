package telemetry

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// Failed reports whether a request counts against its route. A client that leaves and a configured response do not.
func (o *Record) Failed() bool {
	return stats.IsError(stats.CodeClasses[classOf(o)]) && !(o.Reason != "" && o.Source == l7.FromClient) &&
		!(o.Generated && (o.Reason == "" || o.Reason == lb.FilterAnswer))
}

// failures counts the failed requests of a thread by their cause.
type failures struct {
	mu     sync.Mutex // guards counts
	counts map[failureKey]*failureCount
}

type failureKey struct {
	route         *config.Route // nil: the request had none
	pool, backend string
	status        int
	reason        lb.Reason
}

type failureCount struct {
	total, collected uint64
	grewAt           time.Time
}

// failuresIdle is the time after which a cause is forgotten. It exceeds the longest window of the status.
const failuresIdle = 2 * time.Minute

// Failed counts a request that has failed. Beyond half of stats.MaxFailures causes it omits the backend, and then the request.
func (t *Tally) Failed(r *stock.Route, o *Record) {
	f, key := &t.failures, failureKey{nil, o.Pool, o.Backend, o.Status, o.Reason}
	if r != nil {
		key.route = r.Config
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.counts[key] == nil && len(f.counts) >= stats.MaxFailures/2 {
		key.backend = ""
	}
	if c := f.counts[key]; c != nil {
		c.total++
	} else if len(f.counts) < stats.MaxFailures {
		if f.counts == nil {
			f.counts = map[failureKey]*failureCount{}
		}
		key.pool, key.backend = strings.Clone(key.pool), strings.Clone(key.backend)
		f.counts[key] = &failureCount{total: 1}
	}
}

// Failures returns the totals of the causes that have occurred recently, the largest first.
func Failures(tallies []*Tally, now time.Time) (all []stats.Failure) {
	sums := map[stats.Cause]uint64{}
	for _, t := range tallies {
		t.failures.addTo(sums, now)
	}
	for cause, n := range sums {
		all = append(all, stats.Failure{Cause: cause, Count: n})
	}
	slices.SortFunc(all, func(a, b stats.Failure) int { return cmp.Compare(b.Count, a.Count) })
	return all[:min(len(all), stats.MaxFailures)]
}

func (f *failures) addTo(sums map[stats.Cause]uint64, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for key, c := range f.counts {
		if c.total > c.collected {
			c.collected, c.grewAt = c.total, now
		}
		if now.Sub(c.grewAt) > failuresIdle {
			delete(f.counts, key)
			continue
		}
		sums[stats.Cause{Route: routeName(key.route, nil), Pool: key.pool, Backend: key.backend, Status: key.status, Reason: key.reason}] += c.total
	}
}

// Reasons counts the failed attempts at one backend. Its methods may be called concurrently.
type Reasons struct {
	mu     sync.Mutex // guards counts
	counts map[lb.Reason]uint64
}

// Add counts an attempt.
func (r *Reasons) Add(reason lb.Reason) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.counts == nil {
		r.counts = map[lb.Reason]uint64{}
	}
	r.counts[reason]++
}

// Counts returns a copy of the counts.
func (r *Reasons) Counts() map[lb.Reason]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.counts)
}

// Total returns the sum of the counts.
func (r *Reasons) Total() (sum uint64) {
	for _, n := range r.Counts() {
		sum += n
	}
	return sum
}
