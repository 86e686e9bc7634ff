package telemetry

import (
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
)

// Groups finds the User-Agents, paths and networks that cause most of a thread's load. It needs at most 3 MiB. Naming the
// groups of a request takes too long to do it for each, so the thread asks Sample first.
//
// Only the thread may call Sample. The other methods may be called concurrently.
type Groups struct {
	second int64     // the second that `seen` counts
	seen   [4]uint32 // requests with less than 4 ms at the backend, less than 32 ms, less than 256 ms, and more

	mu      sync.Mutex // guards minutes
	minutes [3]groupMinute
}

type groupMinute struct {
	number int64 // minutes since 1970
	total  stats.GroupLoad
	tables [len(stats.Groupings)]groupTable
}

// GroupNames has a request's group for each of stats.Groupings.
type GroupNames [len(stats.Groupings)]string

// fullSamples is about how many requests of a second, and of one speed, are all counted. After n times as many, Sample takes
// one request in n. That makes 130 samples of 30 000 requests.
const fullSamples = 16

// Sample returns the number of requests for which this one stands, or 0 if it is not to be counted. Slow requests are
// sampled separately, so that they are not missed among many fast ones.
func (g *Groups) Sample(atBackend time.Duration, now time.Time) uint64 {
	if second := now.Unix(); second != g.second {
		g.second, g.seen = second, [4]uint32{}
	}
	seen := &g.seen[min(bits.Len64(uint64(atBackend/time.Millisecond))/3, len(g.seen)-1)]
	stride := *seen/fullSamples + 1
	*seen++
	if rand.Uint32N(stride) != 0 {
		return 0
	}
	return uint64(stride)
}

// Count counts a request as often as Sample has said. It does not keep the names.
func (g *Groups) Count(names *GroupNames, o *Record, atBackend time.Duration, times uint64, now time.Time) {
	load := stats.GroupLoad{
		Requests: times, Bytes: times * uint64(o.BytesIn+o.BytesOut), BackendMicros: times * uint64(atBackend.Microseconds()),
	}
	if o.Status >= 400 {
		load.Errors = times
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	number := now.Unix() / 60
	m := &g.minutes[uint64(number)%uint64(len(g.minutes))]
	if m.number != number {
		*m = groupMinute{number: number}
	}
	m.total.Add(load)
	for i, name := range names {
		m.tables[i].add(name[:min(len(name), stats.MaxGroupName)], load)
	}
}

// Report returns the groups of the current minute and the two before it.
func (g *Groups) Report(now time.Time) stats.Clients {
	all := stats.Clients{Groups: map[string][]stats.GroupLoad{}}
	g.mu.Lock()
	for i := range g.minutes {
		m := &g.minutes[i]
		if now.Unix()/60-m.number >= int64(len(g.minutes)) {
			continue
		}
		all.Total.Add(m.total)
		for i, by := range stats.Groupings {
			for _, e := range m.tables[i].entries {
				all.Groups[by] = append(all.Groups[by], e.GroupLoad)
			}
		}
	}
	g.mu.Unlock()
	return stats.SumClients(all)
}

// groupTable keeps the heaviest groups by the algorithm of Misra and Gries. When it is full, all entries lose the median
// weight, and those without any are removed.
type groupTable struct {
	entries map[string]groupEntry
	names   strings.Builder // holds the names of the entries, so that a new group needs no allocation of its own
}

const maxGroupEntries = 256

type groupEntry struct {
	stats.GroupLoad // since the group got this entry
	weight          uint64
}

func (t *groupTable) add(name string, load stats.GroupLoad) {
	e, isKnown := t.entries[name]
	if !isKnown {
		t.makeRoom()
		e.Name = t.keep(name)
	}
	e.Add(load)
	// A request counts as a millisecond more, and 100 kB as another, so that responses from the cache or a folder matter too.
	e.weight += load.BackendMicros + 1000*load.Requests + load.Bytes/100
	t.entries[e.Name] = e
}

// keep returns a copy of a name.
func (t *groupTable) keep(name string) string {
	t.names.Grow(len(name)) // unlike WriteString, it doubles the size; earlier names keep the smaller buffers alive
	t.names.WriteString(name)
	return t.names.String()[t.names.Len()-len(name):]
}

func (t *groupTable) makeRoom() {
	if t.entries == nil {
		t.entries = map[string]groupEntry{}
	}
	if len(t.entries) < maxGroupEntries {
		return
	}
	weights := make([]uint64, 0, maxGroupEntries)
	for _, e := range t.entries {
		weights = append(weights, e.weight)
	}
	slices.Sort(weights)
	median := weights[len(weights)/2]
	size := t.names.Len()
	t.names.Reset()
	t.names.Grow(size)
	for name, e := range t.entries {
		if e.weight <= median {
			delete(t.entries, name)
		} else {
			e.Name, e.weight = t.keep(name), e.weight-median
			t.entries[e.Name] = e // this replaces the key too
		}
	}
}

// AppendPathGroup appends the first three segments of a request's path, with "*" for each that is not a plain word, and for the
// rest. So all pages of a kind form one group, and most IDs and tokens stay hidden.
func AppendPathGroup(dst []byte, target string) []byte {
	rest, _, _ := strings.Cut(target, "?")
	for i, more := 0, true; more; i++ { // the first segment is empty
		segment := rest
		more = false
		if i < 4 {
			segment, rest, more = strings.Cut(rest, "/")
		}
		if i == 4 && segment != "" || !isPlainWord(segment) {
			segment = "*"
		}
		dst = append(dst, segment...)
		if more {
			dst = append(dst, '/')
		}
	}
	return dst
}

// isPlainWord reports whether a segment is short, and has only small letters and punctuation, apart from two digits or
// capitals as in "v1" and "oauth2". A number is no word.
func isPlainWord(segment string) bool {
	const maxWord = 24
	if len(segment) > maxWord {
		return false
	}
	letters, unusual := 0, 0
	for _, c := range []byte(segment) {
		switch {
		case 'a' <= c && c <= 'z':
			letters++
		case 'A' <= c && c <= 'Z', '0' <= c && c <= '9':
			unusual++
		case c != '-' && c != '_' && c != '.':
			return false
		}
	}
	return unusual == 0 || unusual <= 2 && letters > 0
}
