package verdict

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/words"
)

const (
	minTimed    = 5 // responses needed before their latency counts
	slowFactor  = 4
	slowBackend = 0.1 // seconds; a backend with a lower latency is never reported as slow
	slowRoute   = 1.0
)

// quantile returns the two stats.MetricBounds, in seconds, between which a quantile lies. For example, a share of 0.5
// gives the bounds around the median. The wide buckets are a margin against false reports. t may be nil.
func quantile(t *stats.Timing, share float64) (low, high float64) {
	if t == nil {
		return 0, 0
	}
	seconds := t.Percentile(share)
	for _, bound := range stats.MetricBounds {
		if seconds <= bound {
			return low, bound
		}
		low = bound
	}
	return low, low
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// slowRoutes reports the routes that have become slow. It compares each route with its own past, because some routes,
// such as those for long polls, are slow by design. Three quarters of the responses must be slow, so a few expensive
// requests among cheap ones raise no problem.
func (r *Report) slowRoutes() (all []api.Problem) {
	for _, route := range sortedKeys(r.Long.Latency) {
		l, short := r.Long.Latency[route], r.Short.Latency[route]
		if short.Now.Total() >= minTimed {
			l.Now = short.Now
		}
		if l.Usual.Total() < minTimed {
			// The node has just started and has little history, so use the short window's baseline.
			l.Usual = short.Usual
		}
		now, _ := quantile(l.Now, 0.25)
		_, usual := quantile(l.Usual, 0.75)
		if min(l.Now.Total(), l.Usual.Total()) >= minTimed && now >= max(slowRoute, slowFactor*usual) {
			p := api.Problem{Subject: routeSubject(route), Kind: kindSlow, Do: "lbctl top shows the latency of each backend",
				Text: fmt.Sprintf("is slow: most responses begin after more than %s instead of %s", seconds(now), seconds(usual))}
			// If the route also has a problem with errors, fold this one into it, because slow requests that time out
			// count as errors too.
			p.PartOf = []api.Subject{p.Subject}
			if pool := r.Routes[route].Pool; pool != "" {
				p.PartOf = append(p.PartOf, api.AboutPool.Named(pool), r.pools[pool].firstSlow)
			}
			all = append(all, p)
		}
	}
	return all
}

// slowBackends reports the backends that are slow. The workers' balancers have already compared the latencies. This
// rule only filters out slowdowns that are too small to need an operator's attention.
func (r *Report) slowBackends() (all []api.Problem) {
	for _, id := range r.suspects {
		b := r.Long.Backends[id]
		if !b.isSlow() {
			continue
		}
		p := api.Problem{Subject: api.BackendSubject(id), Kind: kindSlow, Do: "lbctl top shows its latency; fix it, or drain it",
			Text: fmt.Sprintf("is slow: its responses take at least %d times as long as they did, "+
				"or as those of most of its pool; some took more than %s",
				b.Slowness, seconds(b.Slowest))}
		p.PartOf = []api.Subject{p.Subject, r.pools[id.Pool].firstSlow}
		if r.isHeldBySlowClients(id.Pool) {
			p.PartOf = []api.Subject{api.AboutPool.Named(id.Pool)}
		}
		all = append(all, p)
	}
	return all
}

func (b Backend) isSlow() bool { return b.Slowness >= slowFactor && b.Slowest >= slowBackend }

// limitCounts adds up the limits by object and cause.
func (w *Window) limitCounts() map[[2]string]int {
	counts := map[[2]string]int{}
	for _, l := range w.Limits {
		counts[[2]string{l.Object, l.Cause}] += int(l.Count)
	}
	return counts
}

// limits returns a problem for each limit that has been hit several times and is still being hit.
func (r *Report) limits() (all []api.Problem) {
	short, long, within := r.Short.limitCounts(), r.Long.limitCounts(), " in the last "+r.Long.Length.String()
	for _, key := range slices.SortedFunc(maps.Keys(long), func(a, b [2]string) int { return slices.Compare(a[:], b[:]) }) {
		n, object, cause := long[key], key[0], key[1]
		if n < minFailures || short[key] == 0 {
			continue
		}
		switch cause {
		case string(lb.ConnectionLimit), string(lb.NoDescriptors), string(lb.MemoryLimit):
			all = append(all, api.Problem{Subject: api.AboutListener.Named(object), Kind: cause, Text: "rejected " +
				words.Plural(n, "connection") + " with " + cause + within,
				Do: "lbctl top; raise limits.connections, LimitNOFILE= or limits.memory, or add a node"})
		case "quota", "disk":
			do := "raise limits.buffer"
			if cause == "disk" {
				do = "make room on the disk of node.data_dir, or repair it; the log has the error"
			}
			all = append(all, api.Problem{Subject: api.AboutBuffer.Named(object), Kind: cause, Do: do,
				Text: "overflowed " + words.Plural(n, "time") + within + ", so slow clients can occupy the backends"})
		case "":
			all = append(all, api.Problem{Subject: "access log", Kind: "loss", Text: "lost " + words.Plural(n, "line") + within,
				Do: "check whether its disk is full or slow, or its syslog server fails"})
		}
	}
	return all
}
