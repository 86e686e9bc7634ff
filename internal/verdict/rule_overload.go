package verdict

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/words"
)

// KindOverload is the problem kind for a pool that gets more requests than it can serve.
const KindOverload = "overload"

// KindBusy is the problem kind for a backend that has no room for its health check.
const KindBusy = "busy"

// Queue describes a pool whose requests have had to wait during a window.
type Queue struct {
	Offered  float64 `json:"offered"`  // requests that arrived
	Served   float64 `json:"served"`   // responses that arrived before the client gave up
	Rejected float64 `json:"rejected"` // the requests that got a 503 for lack of room
	// Waiting is the number of requests queued in lbd. It is measured at the start and the end of the window, and the
	// lower number is used.
	Waiting int `json:"waiting"`
	Active  int `json:"active"` // requests at the backends at the end of the window

	// These are as in stats.Overload.
	InBackends  bool               `json:"in_backends,omitempty"`
	Adaptive    bool               `json:"adaptive,omitempty"`
	HasQueue    bool               `json:"has_queue,omitempty"`
	Challenges  bool               `json:"challenges,omitempty"`
	FromNew     int                `json:"from_new,omitempty"`
	Requests    int                `json:"requests,omitempty"`
	Clients     map[netip.Addr]int `json:"clients,omitempty"`
	SlowClients int                `json:"slow_clients,omitempty"`
	Unanswered  int                `json:"unanswered,omitempty"`
	Buffers     bool               `json:"buffers,omitempty"`
}

func (q *Queue) add(more Queue) {
	q.Offered += more.Offered
	q.Served += more.Served
	q.Rejected += more.Rejected
	q.Waiting += more.Waiting
	q.Active += more.Active
	q.Requests += more.Requests
	q.FromNew += more.FromNew
	q.HasQueue, q.Challenges = q.HasQueue || more.HasQueue, q.Challenges || more.Challenges
	q.InBackends, q.Adaptive = q.InBackends || more.InBackends, q.Adaptive || more.Adaptive
	q.SlowClients, q.Unanswered, q.Buffers = q.SlowClients+more.SlowClients, q.Unanswered+more.Unanswered, q.Buffers || more.Buffers
	merge(&q.Clients, more.Clients, func(sum *int, n int) { *sum += n })
}

func (q *Queue) addBackend(l stats.BackendLoad) {
	q.add(Queue{Offered: float64(l.Requests), Served: float64(max(l.Latency.Total(), l.Connected)), Active: l.Active})
}

// queuesOf returns the queues of a window. The requests that reached a backend are added later, by addBackend.
func queuesOf(now, then stats.Stats) map[string]Queue {
	all := map[string]Queue{}
	add := func(pool string, more Queue) {
		q := all[pool]
		q.add(more)
		all[pool] = q
	}
	for _, o := range now.Overloads {
		add(o.Pool, Queue{InBackends: o.InBackends, Adaptive: o.Adaptive, Requests: o.Requests, Clients: o.Clients,
			HasQueue: o.HasQueue, Challenges: o.Challenges, FromNew: o.FromNew,
			SlowClients: o.SlowClients, Unanswered: o.Unanswered, Buffers: o.Buffers})
	}
	for labels, n := range samplesSince(now, then, stats.MetricQueuedRequests, "pool", "outcome") {
		switch labels[1] {
		case "full", "timeout":
			add(labels[0], Queue{Offered: n, Rejected: n})
		case "gone":
			add(labels[0], Queue{Offered: n})
		}
	}
	before := waitingIn(then)
	for pool, n := range waitingIn(now) {
		add(pool, Queue{Offered: float64(n - before[pool]), Waiting: min(n, before[pool])})
	}
	return all
}

func waitingIn(s stats.Stats) map[string]int {
	byPool := map[string]int{}
	for _, o := range s.Overloads {
		byPool[o.Pool] += o.Waiting
	}
	for i := range s.Backends {
		if l := &s.Backends[i]; l.Waiting > 0 {
			byPool[l.ID.Pool] += l.Waiting
		}
	}
	return byPool
}

// whereAdaptiveHarms names the backends whose rising latency looks like a queue, although they could take more requests.
const whereAdaptiveHarms = " if the backends are waiting for a slow service, or work in batches"

// overloadedPools reports the pools whose requests are rejected for lack of capacity, or wait for over a second.
func (r *Report) overloadedPools() (all []api.Problem) {
	for _, pool := range sortedKeys(r.Short.Queues) {
		q, seconds := r.Short.Queues[pool], r.Short.Length.Seconds()
		if r.isHeldBySlowClients(pool) {
			all = append(all, q.slowClients(pool))
			continue
		}
		// By Little's law, requests wait a second or more if the queue holds at least as many as the pool serves in a
		// second.
		isLong := func(queue int) bool { return queue >= minFailures && float64(queue) >= q.Served/seconds }
		var evidence string
		// A queue inside the backends is tested first, because it is the cause of one that then forms in lbd.
		isInBackends := q.InBackends && isLong(q.Active)
		switch rejected := int(r.Long.Queues[pool].Rejected); {
		case isInBackends:
			evidence = fmt.Sprintf("%d wait in the backends", q.Active)
		case isLong(q.Waiting):
			evidence = fmt.Sprintf("%d wait in lbd", q.Waiting)
		case q.Rejected > 0 && rejected >= minFailures:
			evidence = fmt.Sprintf("%s found no free backend in the last %s", words.Plural(rejected, "request"), r.Long.Length)
		default:
			continue
		}
		who, cure := q.causes()
		text := fmt.Sprintf("is overloaded: %.0f requests a second arrive, and it serves %.0f; %s%s",
			max(q.Offered, 0)/seconds, q.Served/seconds, evidence, who)
		all = append(all, api.Problem{Subject: api.AboutPool.Named(pool), Kind: KindOverload, Text: text, Do: cure + q.limitAdvice(isInBackends)})
	}
	return all
}

// isHeldBySlowClients reports whether other requests wait behind slow transfers. If the pool still completes more
// requests in a second than it has slow clients, those clients occupy only a part of it.
func (r *Report) isHeldBySlowClients(pool string) bool {
	q := r.Short.Queues[pool]
	othersWait := q.Unanswered+q.Waiting > 0
	return q.SlowClients > 0 && othersWait && float64(q.SlowClients) >= q.Served/r.Short.Length.Seconds()
}

func (q *Queue) slowClients(pool string) api.Problem {
	do := "set `buffer: true` in the pool, so that lbd waits for these clients instead"
	if q.Buffers {
		do = "the log says if bodies do not fit into the buffer; otherwise add backends"
	}
	return api.Problem{Subject: api.AboutPool.Named(pool), Kind: kindSlow, Do: do,
		Text: fmt.Sprintf("is held by slow clients: its backends wait for %s, and have not answered %s",
			words.Plural(q.SlowClients, "slow transfer"), words.Plural(q.Unanswered+q.Waiting, "other request"))}
}

// limitAdvice says how to change the pool's limit. Raising it helps only while the backends have room.
func (q *Queue) limitAdvice(isInBackends bool) string {
	switch {
	case q.Adaptive:
		return "add backends, or cache more; turn `adaptive` off" + whereAdaptiveHarms
	case isInBackends && q.HasQueue:
		return "add backends, or lower the limits in `connections` of the pool, so that the queue forms in lbd"
	case isInBackends:
		return "add backends, or set `connections: { adaptive: true }` in the pool so that regular visitors are served; " +
			"leave it off" + whereAdaptiveHarms
	}
	return "add backends, or raise the limits in `connections` of the pool if the backends have room"
}

const (
	heavyShare = 0.05 // of the requests, from which a client is named
	newShare   = 0.5  // of the requests, from which new addresses count as the cause
)

// causes tells a few heavy clients from many new addresses, and returns the cure for those. Both results may be empty.
func (q *Queue) causes() (who, cure string) {
	share := func(requests int) float64 { return float64(requests) / float64(max(q.Requests, 1)) }
	order := func(a, b netip.Addr) int { return cmp.Or(cmp.Compare(q.Clients[b], q.Clients[a]), a.Compare(b)) }
	var names []string
	fromHeavy := 0
	for _, client := range slices.SortedFunc(maps.Keys(q.Clients), order)[:min(3, len(q.Clients))] {
		if n := q.Clients[client]; share(n) >= heavyShare {
			names, fromHeavy = append(names, fmt.Sprintf("%s (%.0f %%)", client, 100*share(n))), fromHeavy+n
		}
	}
	if names != nil {
		who, cure = "; the heaviest clients: "+strings.Join(names, ", "), "give heavy clients a `rate_limit`; "
	}
	if share(q.FromNew) < newShare || share(fromHeavy) >= newShare {
		return who, cure
	}
	who += fmt.Sprintf("; %.0f %% come from new addresses", 100*share(q.FromNew))
	cure = "`lbctl top clients --group agent` shows who they are; against scrapers, add the filter `challenge`; "
	if q.Challenges { // the queue and the counts still hold the requests from before it turned on
		cure = "the challenge is on; if this lasts for over a minute, they get past the challenge, so deny them by what " +
			"`lbctl top clients --group agent` shows; "
	}
	return who, cure
}

// challengeNotes names the pools whose challenge is on.
func (r *Report) challengeNotes() (all []string) {
	for _, pool := range sortedKeys(r.Short.Queues) {
		if r.Short.Queues[pool].Challenges {
			all = append(all, "pool "+pool+" challenges browsers without a pass, because they would overload it")
		}
	}
	return all
}
