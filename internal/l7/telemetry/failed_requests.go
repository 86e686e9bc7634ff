package telemetry

import (
	"bytes"
	"cmp"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/stats"
)

// FailedRequests keeps examples of one thread's recent failures, so that an operator can read their errors even if the
// access log is off. In a plain ring buffer, a scanner's requests would push out all other examples within a second. So
// the examples are grouped by cause. Errors are also kept apart from rejections, because any client can provoke a
// rejection. The methods may be called concurrently.
type FailedRequests struct {
	mu                 sync.Mutex // guards the fields below; only a report contends for it
	errors, rejections failureGroups
}

// A thread keeps at most 2 * maxGroups * MaxExamples entries.
const (
	maxGroups   = 32
	MaxExamples = 4 // for each cause
)

type failureGroups []failureGroup

type failureGroup struct {
	route    *config.Route         // nil if the requests matched no route
	examples []stats.FailedRequest // oldest first
}

func (g *failureGroup) newest() *stats.FailedRequest { return &g.examples[len(g.examples)-1] }

// Add records a failed request. route is nil if no route matched. If err is set, its text is stored instead of r.Error.
//
// Add copies the strings in r, so they may point into the request's buffers. If a client repeats a request within the
// same second, Add only updates the existing example, and allocates nothing.
func (f *FailedRequests) Add(route *config.Route, r *stats.FailedRequest, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	groups := &f.errors
	if r.Rejected {
		groups = &f.rejections
	}
	g := groups.groupOf(route, r)
	entry := *r
	entry.Count, entry.Path = 1, withoutParameters(r.Path)
	if i := g.indexOf(&entry); i >= 0 {
		earlier := g.examples[i]
		g.examples = slices.Delete(g.examples, i, i+1)
		entry.Count += earlier.Count
		// Only some of equal failures may have an error, such as a denied retry. The others must not hide it.
		entry.Error = cmp.Or(entry.Error, earlier.Error)
		addsError := err != nil && earlier.Error == ""
		if earlier.Time.Unix() == entry.Time.Unix() && !addsError {
			earlier.Time, earlier.Count, earlier.Client = entry.Time, entry.Count, entry.Client
			g.examples = append(g.examples, earlier)
			return
		}
	}
	if err != nil {
		entry.Error = err.Error()
	}
	entry.Sanitize()
	entry.Error = WithoutQueries(entry.Error)
	g.examples = append(g.examples, entry)
	if len(g.examples) > MaxExamples {
		g.dropExample()
	}
}

// groupOf finds or creates the group for a failure. A new group is empty until the caller adds to it.
func (groups *failureGroups) groupOf(route *config.Route, r *stats.FailedRequest) *failureGroup {
	for i := range *groups {
		g := &(*groups)[i]
		if e := g.newest(); g.route == route && e.Cause == r.Cause && e.Handshake == r.Handshake &&
			e.Retried == r.Retried && e.Listener == r.Listener {
			return g
		}
	}
	if len(*groups) < maxGroups {
		*groups = append(*groups, failureGroup{route, make([]stats.FailedRequest, 0, MaxExamples+1)})
		return &(*groups)[len(*groups)-1]
	}
	g := groups.leastNeeded()
	g.route, g.examples = route, g.examples[:0]
	return g
}

// leastNeeded selects a group to evict. It finds the failure type that has the most groups, and returns the oldest of
// them. So if a scanner gets a 404 on every route, its groups push out only other 404s.
func (groups failureGroups) leastNeeded() *failureGroup {
	type tally struct {
		of     stats.FailureType
		groups int
		oldest *failureGroup
	}
	tallies := make([]tally, 0, maxGroups)
	for i := range groups {
		g := &groups[i]
		kind := g.newest().Type()
		at := slices.IndexFunc(tallies, func(t tally) bool { return t.of == kind })
		if at < 0 {
			tallies = append(tallies, tally{kind, 1, g})
			continue
		}
		tallies[at].groups++
		if g.newest().Time.Before(tallies[at].oldest.newest().Time) {
			tallies[at].oldest = g
		}
	}
	return slices.MaxFunc(tallies, func(a, b tally) int {
		return cmp.Or(cmp.Compare(a.groups, b.groups), b.oldest.newest().Time.Compare(a.oldest.newest().Time))
	}).oldest
}

// indexOf finds the same request from the same client.
func (g *failureGroup) indexOf(r *stats.FailedRequest) int {
	for i := range g.examples {
		e := &g.examples[i]
		if e.Client.Addr() == r.Client.Addr() && e.Path == r.Path && e.Host == r.Host && e.Method == r.Method &&
			bytes.Equal(e.Head, r.Head) {
			return i
		}
	}
	return -1
}

// dropExample removes one example to make room for the newest. It takes the example from the client network that has
// the most. Given a choice, it keeps requests that were repeated in the last minute. Those probably come from real
// users, since a scanner tries each path only once.
func (g *failureGroup) dropExample() {
	victim, highest := 0, 0
	for i := range len(g.examples) - 1 {
		e, score := &g.examples[i], 0
		network := fairshare.Network(e.Client.Addr())
		for k := range g.examples {
			if fairshare.Network(g.examples[k].Client.Addr()) == network {
				score += 2
			}
		}
		if e.Count > 1 && g.newest().Time.Sub(e.Time) < time.Minute {
			score--
		}
		if score > highest {
			victim, highest = i, score
		}
	}
	g.examples = slices.Delete(g.examples, victim, victim+1)
}

// AppendTo appends all examples to a list.
func (f *FailedRequests) AppendTo(all []stats.FailedRequest) []stats.FailedRequest {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, g := range slices.Concat(f.errors, f.rejections) {
		for _, e := range slices.Backward(g.examples) {
			if g.route != nil {
				e.Route = g.route.Label()
			}
			all = append(all, e)
		}
	}
	return all
}

// withoutParameters cuts a target before its query, and before parameters such as ;jsessionid=.
func withoutParameters(target string) string {
	for i := range len(target) { // strings.IndexAny would build its set for each request
		if c := target[i]; c == '?' || c == ';' || c == '#' {
			return target[:i]
		}
	}
	return target
}

// urlSecrets matches a query, and the user and password in a URL.
var urlSecrets = regexp.MustCompile(`(\?)[^\s"]+|(://)[^\s/@]+(@)`)

// WithoutQueries masks the queries and passwords of all URLs in a text, regardless of log.redact.
func WithoutQueries(text string) string {
	if !strings.ContainsAny(text, "?@") {
		return text
	}
	return urlSecrets.ReplaceAllString(text, "${1}${2}"+mask+"${3}")
}
