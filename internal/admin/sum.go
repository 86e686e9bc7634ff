package admin

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// An answer is one node's response. In a list of answers, this node's comes first. When the answers are combined,
// values that cannot be added up are taken from that first one.
type answer[T any] struct {
	node  string
	value T
	clock clockOffset // zero for this node
}

// sums maps each endpoint that can cover the whole cluster to the function that combines the nodes' responses.
var sums = map[string]sumFunc{
	statusPath:             decoded(judge),
	"/v1/listeners":        added(addListeners),
	"/v1/pools":            added(addPools),
	"/v1/services":         added(addServices),
	"/v1/backends":         decoded(sumBackends),
	"/v1/backends/explain": decoded(sumExplanations),
	"/v1/traffic":          decoded(sumTraffic),
	lastMinutesPath:        decoded(sumLastMinutes),
	"/v1/cache":            added(addCache),
	"/v1/certificates":     decoded(sumCertificates),
	"/v1/clients":          decoded(sumClients),
	"/v1/crashes":          decoded(sumCrashes),
	"/v1/failures":         decoded(sumFailures),
	connectionsPath:        decoded(sumConnections),
	closePath:              decoded(sumConnections),
	eventsPath:             decoded(sumEvents),
	dashboardState:         decoded(sumDashboard),
	dashboardEarlier:       decoded(sumEarlier),
}

type sumFunc func(all []answer[json.RawMessage], unanswered []string) (any, error)

// decoded builds a sumFunc that decodes each node's JSON response as a T, and passes the results to sum().
func decoded[T, Sum any](sum func(all []answer[T], unanswered []string) Sum) sumFunc {
	return func(encoded []answer[json.RawMessage], unanswered []string) (any, error) {
		all := make([]answer[T], len(encoded))
		for i, a := range encoded {
			all[i].node, all[i].clock = a.node, a.clock
			if err := json.Unmarshal(a.value, &all[i].value); err != nil {
				return nil, fmt.Errorf("read the response of node %s: %w", a.node, err)
			}
		}
		return sum(all, unanswered), nil
	}
}

// added builds a sumFunc that combines all nodes' responses by calling add() on two of them at a time.
func added[T any](add func(sum, more T) T) sumFunc {
	return decoded(func(all []answer[T], _ []string) T { return fold(all, add) })
}

func fold[T any](all []answer[T], add func(sum, more T) T) T {
	sum := all[0].value
	for _, a := range all[1:] {
		sum = add(sum, a.value)
	}
	return sum
}

// partOf selects one part of each response.
func partOf[T, Part any](all []answer[T], part func(T) Part) (parts []answer[Part]) {
	for _, a := range all {
		parts = append(parts, answer[Part]{a.node, part(a.value), a.clock})
	}
	return parts
}

// maxMerged limits the length of a list merged from all nodes' records.
const maxMerged = 4096

// byTime merges lists of records, oldest first. The callback returns pointers to a record's node and time. Times from a
// node with a wrong clock are corrected, because that node's records would otherwise all come first or last.
func byTime[T any](all []answer[[]T], fields func(*T) (node *string, at *time.Time)) []T {
	records := []T{}
	for _, a := range all {
		for i := range a.value {
			node, at := fields(&a.value[i])
			*node, *at = a.node, at.Add(a.clock.correction())
		}
		records = append(records, a.value...)
	}
	slices.SortStableFunc(records, func(a, b T) int {
		_, first := fields(&a)
		_, second := fields(&b)
		return first.Compare(*second)
	})
	return records
}

func sumCrashes(all []answer[[]stats.Crash], _ []string) []stats.Crash {
	crashes := byTime(all, func(c *stats.Crash) (*string, *time.Time) { return &c.Node, &c.Time })
	slices.Reverse(crashes)
	return crashes[:min(len(crashes), maxMerged)]
}

func sumFailures(all []answer[[]stats.FailedRequest], _ []string) []stats.FailedRequest {
	return stats.LastFailures(byTime(all, func(r *stats.FailedRequest) (*string, *time.Time) { return &r.Node, &r.Time }),
		stats.MaxFailedRequests)
}

// addByKey merges the second slice into the first. Elements with the same key are combined with add(), and the others
// are appended.
func addByKey[T any, K comparable](sum, more []T, key func(T) K, add func(*T, T)) []T {
	index := make(map[K]int, len(sum))
	for i, x := range sum {
		index[key(x)] = i
	}
	for _, x := range more {
		if i, known := index[key(x)]; known {
			add(&sum[i], x)
		} else {
			sum = append(sum, x)
		}
	}
	return sum
}

// addCounts adds the second map's values to the first map, which may be nil, and returns the result.
func addCounts[K comparable, V uint64 | float32 | float64](sum, more map[K]V) map[K]V {
	if sum == nil {
		return maps.Clone(more)
	}
	for key, n := range more {
		sum[key] += n
	}
	return sum
}

func nodesOf[T any](all []answer[T]) (names []string) {
	for _, a := range all {
		names = append(names, a.node)
	}
	return names
}

func sumStatus(all []answer[Status], unanswered []string) Status {
	sum := all[0].value
	if len(all)+len(unanswered) == 1 {
		return sum
	}
	sum.Workers, sum.Summed, sum.Unanswered = []api.Worker{}, nodesOf(all), unanswered
	for i, a := range all {
		s := a.value
		for _, w := range s.Workers {
			w.Node = a.node
			sum.Workers = append(sum.Workers, w)
		}
		if n := slices.IndexFunc(sum.Nodes, func(n Node) bool { return n.Name == a.node }); n >= 0 {
			sum.Nodes[n].Connections = &s.Connections
		}
		if i > 0 {
			sum.Connections, sum.Requests = sum.Connections+s.Connections, sum.Requests+s.Requests
			sum.Listeners, sum.Pools = addListeners(sum.Listeners, s.Listeners), addPools(sum.Pools, s.Pools)
			sum.Services = addServices(sum.Services, s.Services)
			addClasses(sum.Routes, s.Routes)
		}
	}
	sum.Problems = sumProblems(partOf(all, func(s Status) []api.Problem { return s.Problems }))
	for _, n := range sum.Nodes {
		// Add a problem for each node that did not answer. Skip nodes known to be unreachable, which are already
		// reported.
		if !api.PeerState(n.State).Unreachable() && slices.Contains(unanswered, n.Name) {
			sum.Problems = append(sum.Problems,
				api.Problem{Subject: api.AboutNode.Named(n.Name), Text: "did not respond, so its problems and counters are missing",
					Do: "run `lbctl status` there, and permit TCP between the nodes at the port of cluster.bind"})
		}
	}
	return sum
}

// sumProblems lists each problem once, with the nodes that report it. The nodes are omitted if only this node reports
// the problem.
func sumProblems(all []answer[[]api.Problem]) []api.Problem {
	sum := []api.Problem{}
	for _, a := range all {
		for i := range a.value {
			a.value[i].Nodes = []string{a.node}
		}
		sum = addByKey(sum, a.value, func(p api.Problem) [2]string { return [2]string{string(p.Subject), cmp.Or(p.Kind, p.Text)} },
			func(p *api.Problem, _ api.Problem) { p.Nodes = slices.Compact(append(p.Nodes, a.node)) })
	}
	for i, p := range sum {
		if slices.Equal(p.Nodes, []string{all[0].node}) {
			sum[i].Nodes = nil
		}
	}
	return sum
}

// addClasses adds another node's request counts by status class (more) to this node's routes (sum). Routes are matched
// by label.
func addClasses(sum, more []Route) {
	classes := map[string]map[string]float64{}
	for _, r := range more {
		if r.Classes != nil {
			classes[r.Label] = r.Classes
		}
	}
	for i, r := range sum {
		sum[i].Classes = addCounts(r.Classes, classes[r.Label])
	}
}

func addListeners(sum, more []Listener) []Listener {
	return addByKey(sum, more, func(l Listener) string { return l.Name }, func(l *Listener, o Listener) {
		l.Connections, l.Requests = l.Connections+o.Connections, l.Requests+o.Requests
		l.Slots, l.Live = l.Slots+o.Slots, l.Live+o.Live
	})
}

func addPools(sum, more []Pool) []Pool {
	return addByKey(sum, more, func(p Pool) string { return p.Name }, func(p *Pool, o Pool) { p.Active += o.Active })
}

func addServices(sum, more []Service) []Service {
	return addByKey(sum, more, func(s Service) string { return s.Name }, func(s *Service, o Service) {
		s.Packets, s.Bytes, s.Connections, s.Flows = s.Packets+o.Packets, s.Bytes+o.Bytes, s.Connections+o.Connections, s.Flows+o.Flows
		s.Members = addByKey(s.Members, o.Members, func(m ServiceBackend) string { return m.Address }, func(
			m *ServiceBackend, o ServiceBackend,
		) {
			m.Packets, m.Bytes, m.Connections, m.Flows = m.Packets+o.Packets, m.Bytes+o.Bytes, m.Connections+o.Connections, m.Flows+o.Flows
			m.Incomplete += o.Incomplete
		})
		s.Translations = addByKey(s.Translations, o.Translations, func(t Translation) string { return t.Hook + t.Why },
			func(t *Translation, o Translation) { t.Nodes = append(t.Nodes, o.Nodes...) })
	})
}

func sumBackends(all []answer[[]Backend], _ []string) []Backend {
	sum := all[0].value
	for _, a := range all[1:] {
		sum = addByKey(sum, a.value, func(b Backend) string { return b.ID }, func(b *Backend, o Backend) { b.add(o, a.node) })
	}
	return sum
}

// add adds another node's counters, and notes the backend's state on that node if the state differs.
func (b *Backend) add(o Backend, node string) {
	b.Active, b.Connections, b.Requests, b.Failures = b.Active+o.Active, b.Connections+o.Connections, b.Requests+
		o.Requests, b.Failures+o.Failures
	b.Reasons = addCounts(b.Reasons, o.Reasons)
	switch {
	case b.State == "drained" && o.State == "draining":
		b.State = o.State
	case b.State == o.State, b.State == "draining" && o.State == "drained":
	case b.Elsewhere == nil:
		b.Elsewhere = map[string][]string{o.State: {node}}
	default:
		b.Elsewhere[o.State] = append(b.Elsewhere[o.State], node)
	}
}

// sumExplanations combines the nodes' explanations of one backend. It starts with this node's explanation. If another
// node has a different verdict, a sentence about that is added to the Why list.
func sumExplanations(all []answer[BackendExplanation], _ []string) BackendExplanation {
	sum := all[0].value
	for _, a := range all[1:] {
		sum.Backend.add(a.value.Backend, a.node)
		if a.value.Verdict != sum.Verdict {
			sum.Why = append(sum.Why, "on "+a.node+" it "+a.value.Verdict)
		}
	}
	return sum
}

func sumTraffic(all []answer[Traffic], unanswered []string) Traffic {
	sum := fold(all, func(sum, t Traffic) Traffic {
		sum.Listeners, sum.Backends = addCounters(sum.Listeners, t.Listeners), addCounters(sum.Backends, t.Backends)
		sum.Routes, sum.Hosts = addCounters(sum.Routes, t.Routes), addCounters(sum.Hosts, t.Hosts)
		sum.Packets = addByKey(sum.Packets, t.Packets, func(p PacketCounter) string { return p.Reason }, func(
			p *PacketCounter, o PacketCounter,
		) {
			p.Count += o.Count
		})
		return sum
	})
	if len(all)+len(unanswered) > 1 {
		sum.Summed, sum.Unanswered = nodesOf(all), unanswered
	}
	return sum
}

func addCounters(sum, more []TrafficCounters) []TrafficCounters {
	return addByKey(sum, more, func(c TrafficCounters) string { return c.Name }, (*TrafficCounters).add)
}

func (c *TrafficCounters) add(o TrafficCounters) {
	c.Connections, c.Active, c.Requests, c.Errors = c.Connections+o.Connections, c.Active+o.Active, c.Requests+o.Requests, c.Errors+o.Errors
	c.BytesIn, c.BytesOut, c.Cacheable, c.Cached = c.BytesIn+o.BytesIn, c.BytesOut+o.BytesOut, c.Cacheable+o.Cacheable, c.Cached+o.Cached
	c.Latency, c.Classes = c.Latency.Add(o.Latency), addCounts(c.Classes, o.Classes)
}

// Add returns the sum of two histograms, and changes neither. Either may be nil.
func (l *Latency) Add(o *Latency) *Latency {
	if l == nil || o == nil {
		return cmp.Or(l, o)
	}
	buckets := addByKey(slices.Clone(l.Buckets), o.Buckets, func(b LatencyBucket) float64 { return b.Seconds },
		func(b *LatencyBucket, more LatencyBucket) { b.N += more.N })
	slices.SortFunc(buckets, func(a, b LatencyBucket) int { return cmp.Compare(a.Seconds, b.Seconds) })
	return &Latency{buckets, l.Count + o.Count, l.Sum + o.Sum}
}

func addCache(sum, c Cache) Cache {
	sum.Memory, sum.Used, sum.Objects = sum.Memory+c.Memory, sum.Used+c.Used, sum.Objects+c.Objects
	sum.EvictedObjects, sum.EvictedBytes = sum.EvictedObjects+c.EvictedObjects, sum.EvictedBytes+c.EvictedBytes
	sum.Traffic = addByKey(sum.Traffic, c.Traffic, func(t CacheTraffic) [2]string { return [2]string{t.Listener, t.Pool} }, func(
		t *CacheTraffic, o CacheTraffic,
	) {
		t.Requests, t.Bytes = addCounts(t.Requests, o.Requests), addCounts(t.Bytes, o.Bytes)
		t.SetRatios()
	})
	sum.Reasons = addByKey(sum.Reasons, c.Reasons, func(r CacheReason) string { return r.Reason },
		func(r *CacheReason, o CacheReason) { r.Requests += o.Requests })
	slices.SortStableFunc(sum.Reasons, func(a, b CacheReason) int { return cmp.Compare(b.Requests, a.Requests) })
	return sum
}

// sumCertificates lists each certificate once. If some nodes lack a certificate, the entry names the nodes that have
// it.
func sumCertificates(all []answer[[]api.Certificate], _ []string) []api.Certificate {
	sum := []api.Certificate{}
	for _, a := range all {
		for i := range a.value {
			a.value[i].Nodes = []string{a.node}
		}
		sum = addByKey(sum, a.value, certificateKey, func(c *api.Certificate, _ api.Certificate) { c.Nodes = append(c.Nodes, a.node) })
	}
	for i, c := range sum {
		if len(c.Nodes) >= len(all) {
			sum[i].Nodes = nil
		}
	}
	return sum
}

// certificateKey returns the key by which certificates from different nodes are matched. For a placeholder certificate
// it uses the names instead of the serial number, because each node signs its own placeholder until the CA has issued
// the real one.
func certificateKey(c api.Certificate) [4]string {
	if c.IsPlaceholder() {
		c.Serial = fmt.Sprint(c.Names)
	}
	return [4]string{c.Listener, c.Pool, c.Subject, c.Serial}
}

func sumCounters(all []answer[Counters], unanswered []string) Counters {
	listeners := map[string][]TrafficCounters{}
	for _, a := range all {
		listeners[cmp.Or(a.node, a.value.Traffic.Node)] = slices.Clone(a.value.Traffic.Listeners)
	}
	return Counters{Traffic: sumTraffic(partOf(all, func(c Counters) Traffic { return c.Traffic }), unanswered),
		Cache: fold(partOf(all, func(c Counters) Cache { return c.Cache }), addCache), listenersOf: listeners}
}

// sumEarlier returns no counters unless all nodes have read theirs at about the same time, which the sum then bears. A node
// that has just been upgraded has younger ones, and the others' requests of five seconds would seem to have taken one.
func sumEarlier(all []answer[Counters], unanswered []string) Counters {
	const tolerance = rateWindow / 10
	for _, a := range all {
		if a.value.Traffic.Time.Add(a.clock.correction()).Sub(all[0].value.Traffic.Time).Abs() > tolerance {
			return Counters{}
		}
	}
	return sumCounters(all, unanswered)
}

func sumDashboard(all []answer[DashboardState], unanswered []string) DashboardState {
	return DashboardState{
		evidence:     evidence{Status: judge(partOf(all, func(s DashboardState) evidence { return s.evidence }), unanswered)},
		Certificates: sumCertificates(partOf(all, func(s DashboardState) []api.Certificate { return s.Certificates }), unanswered),
		MoreRoutes:   all[0].value.MoreRoutes, MoreCertificates: all[0].value.MoreCertificates,
		Backends: sumBackends(partOf(all, func(s DashboardState) []Backend { return s.Backends }), unanswered),
		Counters: sumCounters(partOf(all, func(s DashboardState) Counters { return s.Counters }), unanswered),
		Events:   newestEvents(sumEvents(partOf(all, func(s DashboardState) []terms.Event { return s.Events }), unanswered)),
	}
}

func sumClients(all []answer[stats.Clients], _ []string) stats.Clients {
	var values []stats.Clients
	for _, a := range all {
		values = append(values, a.value)
	}
	return stats.SumClients(values...)
}
