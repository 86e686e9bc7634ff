package control

import (
	"fmt"
	"hash/maphash"
	"slices"
	"sync"

	"github.com/cirque-lb/lb/internal/stats"
)

// With thousands of sites, a worker's report takes megabytes, and most of it stays the same between two requests. So the
// supervisor keeps one whole report of each worker as a baseline, and later replies are deltas: they refer to the
// baseline for each entry that it already has. A delta never builds on another delta, so a lost or late reply does no
// harm, and a compromised worker cannot make the supervisor hold more than two messages.

// StatsReply is the reply to OpStats.
type StatsReply struct {
	stats.Stats
	// Number is not 0 if the report is whole, and may serve as a baseline.
	Number uint64 `json:"number,omitempty"`
	// Layout is set in a delta, whose long lists have only the entries that the baseline lacks.
	Layout *layout `json:"layout,omitempty"`

	baseline *StatsReply
}

// A layout says where each entry of the long lists is: at an index of the baseline's list, or, for inDelta, next in the delta's.
type layout struct {
	Samples  []int32 `json:"samples"`
	Backends []int32 `json:"backends"`
	Attempts []int32 `json:"attempts"`
	Routes   []int32 `json:"routes"`
	Hosts    []int32 `json:"hosts"`
}

const inDelta = -1

// AskForStats returns the request for a whole report, and the value into which to decode its reply. baseline is the last
// reply that had a Number, or nil.
func AskForStats(baseline *StatsReply) (StatsRequest, *StatsReply) {
	if baseline == nil {
		baseline = new(StatsReply)
	}
	return StatsRequest{OmitDerived: true, Baseline: baseline.Number}, &StatsReply{baseline: baseline}
}

// complete makes a whole and valid report of a decoded reply.
func (r *StatsReply) complete() error {
	if l, b := r.Layout, r.baseline; l != nil {
		r.Number, r.Layout = 0, nil
		if b == nil || !expand(&r.Samples, b.Samples, l.Samples) || !expand(&r.Backends, b.Backends, l.Backends) ||
			!expand(&r.Attempts, b.Attempts, l.Attempts) ||
			!expand(&r.Routes.Series, b.Routes.Series, l.Routes) || !expand(&r.Hosts.Series, b.Hosts.Series, l.Hosts) {
			return fmt.Errorf("%w: a delta does not fit its baseline", ErrInvalid)
		}
	}
	r.baseline = nil
	sent := countEntries(&r.Stats)
	correctStats(&r.Stats)
	if countEntries(&r.Stats) != sent {
		r.Number = 0 // the worker's indexes no longer fit
	}
	return nil
}

// expand replaces a delta's list with the whole one. It fails unless places uses each entry of the baseline at most once,
// and each of the delta exactly once.
func expand[T any](list *[]T, baseline []T, places []int32) (ok bool) {
	changed, isUsed := *list, make([]bool, len(baseline))
	if len(places) > len(changed)+len(baseline) {
		return false
	}
	whole := slices.Grow([]T(nil), len(places))
	for _, i := range places {
		switch {
		case i == inDelta && len(changed) > 0:
			whole, changed = append(whole, changed[0]), changed[1:]
		case i >= 0 && int(i) < len(baseline) && !isUsed[i]:
			whole, isUsed[i] = append(whole, baseline[i]), true
		default:
			return false
		}
	}
	*list = whole
	return len(changed) == 0
}

func countEntries(s *stats.Stats) int {
	return len(s.Samples) + len(s.Backends) + len(s.Attempts) + len(s.Routes.Series) + len(s.Hosts.Series)
}

// A Reporter makes a worker's replies to OpStats. The zero value is ready for concurrent use.
type Reporter struct {
	mu     sync.Mutex // guards the fields below
	number uint64     // of the baseline
	// credit is how many more entries the deltas may carry. It begins at the size of the baseline, so that renewing the
	// baseline never costs more than its deltas have.
	credit                                     int
	samples, backends, attempts, routes, hosts fingerprints
}

// Reply returns a delta if the supervisor has this Reporter's baseline, and otherwise a new baseline.
func (r *Reporter) Reply(q StatsRequest, s stats.Stats) StatsReply {
	if !q.OmitDerived {
		return StatsReply{Stats: s}
	}
	s.OmitDerived()
	r.mu.Lock()
	defer r.mu.Unlock()
	if q.Baseline != r.number || r.credit <= 0 {
		r.number, r.credit = r.number+1, countEntries(&s)
		r.samples = fingerprintsOf(s.Samples, hashSample)
		r.backends = fingerprintsOf(s.Backends, hashBackend)
		r.attempts = fingerprintsOf(s.Attempts, hashAttempts)
		r.routes, r.hosts = fingerprintsOf(s.Routes.Series, hashSeries), fingerprintsOf(s.Hosts.Series, hashSeries)
		return StatsReply{Stats: s, Number: r.number}
	}
	l := &layout{
		Samples:  reduce(&s.Samples, r.samples, hashSample),
		Backends: reduce(&s.Backends, r.backends, hashBackend),
		Attempts: reduce(&s.Attempts, r.attempts, hashAttempts),
		Routes:   reduce(&s.Routes.Series, r.routes, hashSeries),
		Hosts:    reduce(&s.Hosts.Series, r.hosts, hashSeries),
	}
	r.credit -= countEntries(&s)
	return StatsReply{Stats: s, Layout: l}
}

// fingerprints stands for a list of the baseline, in a tenth of its memory.
type fingerprints struct {
	index map[uint64]int32 // by the hash of an entry
	size  int
}

var fingerprintSeed = maphash.MakeSeed()

func fingerprintsOf[T any](list []T, hash func(*maphash.Hash, *T)) fingerprints {
	all, h := fingerprints{make(map[uint64]int32, len(list)), len(list)}, new(maphash.Hash)
	for i := range list {
		all.index[fingerprint(h, &list[i], hash)] = int32(i)
	}
	return all
}

func fingerprint[T any](h *maphash.Hash, entry *T, hash func(*maphash.Hash, *T)) uint64 {
	h.SetSeed(fingerprintSeed)
	hash(h, entry)
	return h.Sum64()
}

// reduce replaces a list with the entries that the baseline lacks, and returns the places of all. It undoes expand.
func reduce[T any](list *[]T, baseline fingerprints, hash func(*maphash.Hash, *T)) (places []int32) {
	var changed []T
	places, isUsed, h := make([]int32, len(*list)), make([]bool, baseline.size), new(maphash.Hash)
	for i := range *list {
		entry := &(*list)[i]
		if at, isKnown := baseline.index[fingerprint(h, entry, hash)]; isKnown && !isUsed[at] {
			places[i], isUsed[at] = at, true
		} else {
			places[i], changed = inDelta, append(changed, *entry)
		}
	}
	*list = changed
	return places
}
