package telemetry

import (
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// IsError is the one definition of an error, for the status, the dashboard, `lbctl top` and the metrics. An error is a
// failure that is no rejection; see Cause.
func (o *Record) IsError() bool {
	if o.Reason == "" && o.Status < 500 && o.GRPCStatus == "" { // nearly all requests
		return false
	}
	cause, failed := o.Cause()
	return failed && !cause.Rejected
}

// Cause describes the request's outcome, but leaves the route unset. It also reports whether the request failed, which
// covers both errors and rejections.
//
// The errors are a 5xx, no response, a response that the backend or lbd has cut, and a client that has given up waiting
// for the backend. A client that leaves otherwise is not a failure. Nor is a configured 5xx response, such as a
// maintenance page or a challenge, or a request that an operator's drain or disable has aborted.
func (o *Record) Cause() (c stats.Cause, failed bool) {
	c = stats.Cause{Pool: o.Pool, Backend: o.Backend, Status: o.Status, GRPC: stats.ParseGRPCCode(o.GRPCStatus), Reason: o.Reason}
	isTurnedAway := turnsAway(o.Reason)
	blamesClient := o.Reason != "" && o.Source == l7.FromClient || isTurnedAway
	isConfigured := o.Generated && (o.Reason == "" || o.Reason == lb.FilterAnswer)
	switch class := stats.CodeClasses[classOf(o)]; {
	case o.Reason == lb.ClientAbort:
		return c, o.hasGivenUp
	case o.Reason == lb.BackendDisabled, o.Reason == lb.Challenged:
		return c, false
	case !blamesClient && (class == "5xx" || class == "none"):
		return c, !isConfigured
	case !blamesClient && o.Reason != "" && (o.Source == l7.FromUpstream || !o.Generated):
		return c, o.Status != 101 // the response was cut, which is how many WebSockets end
	case o.RedirectsToItself:
		c.Reason, c.Rejected = stats.RedirectLoop, true
		return c, true
	}
	c.Rejected = o.Status >= 400 || c.GRPC != 0 || o.Status == 0 && isTurnedAway
	return c, c.Rejected
}

// turnsAway reports whether a reason means that lbd has ended a request because the configuration or an operator says so.
func turnsAway(reason lb.Reason) bool {
	switch reason {
	case lb.NoRoute, lb.AccessDenied, lb.SourceBlocked, lb.SourceLimited, lb.ClientLimit, lb.Draining, lb.OperatorClosed:
		return true
	}
	return false
}

// failures counts the failed requests of a thread until Failures.Collect takes them.
type failures struct {
	mu                 sync.Mutex // guards the fields below
	errors, rejections map[failureKey]*uint64
}

type failureKey struct {
	route *config.Route // nil if the request matched no route
	cause stats.Cause   // without the route's name, which takes time to render
}

// maxCauses limits how many distinct causes are counted. Errors and rejections each have a table of this size. Once a
// table is half full, new causes omit the backend's name, so that they need fewer entries.
const maxCauses = stats.MaxFailures / 2

// Failed counts a failed request. route is nil if no route matched.
func (t *Tally) Failed(route *config.Route, cause stats.Cause) {
	f, key := &t.failures, failureKey{route, cause}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.errors == nil {
		f.errors, f.rejections = map[failureKey]*uint64{}, map[failureKey]*uint64{}
	}
	counts := f.errors
	if cause.Rejected {
		counts = f.rejections
	}
	count := counts[key]
	if count == nil && len(counts) >= maxCauses/2 {
		key.cause.Backend = ""
		count = counts[key]
	}
	if count != nil {
		*count++
	} else if len(counts) < maxCauses {
		key.cause.Pool, key.cause.Backend = strings.Clone(key.cause.Pool), strings.Clone(key.cause.Backend)
		counts[key] = new(uint64(1))
	}
}

// take returns the counts, and restarts counting from zero.
func (f *failures) take() map[failureKey]*uint64 {
	f.mu.Lock()
	errors, rejections := f.errors, f.rejections
	f.errors, f.rejections = nil, nil
	f.mu.Unlock()
	maps.Copy(errors, rejections)
	return errors
}

// Failures counts the failed requests of all threads in a worker by their cause.
type Failures struct {
	mu                 sync.Mutex // guards the fields below
	errors, rejections map[stats.Cause]*failureTotal
}

type failureTotal struct {
	count  uint64
	grewAt time.Time
}

// failuresIdle is the time after which a worker forgets a cause. By then the supervisor has long since read the cause's
// count.
const failuresIdle = 2 * time.Minute

// Collect adds the new counts of the threads, and returns the totals of the causes that have occurred recently.
func (f *Failures) Collect(tallies []*Tally, now time.Time) (all []stats.Failure) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.errors == nil {
		f.errors, f.rejections = map[stats.Cause]*failureTotal{}, map[stats.Cause]*failureTotal{}
	}
	for _, t := range tallies {
		for key, count := range t.failures.take() {
			key.cause.Route = routeName(key.route, nil)
			f.add(key.cause, *count, now)
		}
	}
	for _, totals := range []map[stats.Cause]*failureTotal{f.errors, f.rejections} {
		maps.DeleteFunc(totals, func(_ stats.Cause, t *failureTotal) bool { return now.Sub(t.grewAt) > failuresIdle })
		for cause, t := range totals {
			all = append(all, stats.Failure{Cause: cause, Count: t.count})
		}
	}
	return all
}

func (f *Failures) add(cause stats.Cause, count uint64, now time.Time) {
	totals := f.errors
	if cause.Rejected {
		totals = f.rejections
	}
	if totals[cause] == nil && len(totals) >= maxCauses/2 {
		cause.Backend = ""
	}
	if totals[cause] != nil || len(totals) < maxCauses {
		t := Entry(totals, cause)
		t.count, t.grewAt = t.count+count, now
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
