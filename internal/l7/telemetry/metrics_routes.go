package telemetry

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/stats"
)

// anyHost is the name of the series for all hosts that appear in no route.
const anyHost = "*"

// Routed counts a request by its route, which may be nil, and by its host.
func (t *Tally) Routed(r *stock.Route, host route.Host, o *Record) {
	// Use r.Config as the key, because it stays the same when backends change. Using r itself would also keep old pools
	// from being garbage collected.
	var key *config.Route
	if r != nil {
		key = r.Config
	}
	class, bucket, isError := classOf(o), bucketOf(o.Latency), o.IsError()
	t.routes.countsOf(key, "").add(class, bucket, o.Latency, isError)
	t.hosts.countsOf(host.ID, host.Name).add(class, bucket, o.Latency, isError)
}

// A table uses linear probing, and tries this many consecutive slots for a key. If they are taken, the key goes to a
// further table that is eight times as large. So a site with few routes needs little memory.
const (
	probes              = 16
	firstBits, lastBits = 8, 17
)

// slots is a bounded hash table in which a thread counts requests by route or by host. The keys are pointers into
// the configuration. Breakdowns.Collect takes the counts and frees idle slots, so only keys with recent requests need
// room.
//
// The table needs no lock, because only the loop fills slots and only Collect frees them. One race is tolerated:
// Collect may free a slot just as the loop is about to count a request in it. That request is then credited to the next
// key that gets the slot, which is usually the same key.
type slots[K any] struct {
	first         slotTable[K]
	noKey, noRoom counts
}

type slotTable[K any] struct {
	all  atomic.Pointer[[]slot[K]] // nil until the first key
	next *slotTable[K]             // set before all
}

type slot[K any] struct {
	key    atomic.Pointer[K] // nil if the slot is free
	counts *counts           // allocated for the first key, and reused
}

type counts struct {
	name    []byte // written while the slot is free
	classes [len(stats.CodeClasses)]atomic.Uint64
	errors  atomic.Uint64
	times   Histogram
}

// goldenRatio is 2^64 divided by the golden ratio, for multiplicative hashing (Knuth, TAOCP, section 6.4). This simple
// hash is safe because clients do not choose the keys. Using maphash would add 0.3 % to the cost of each request.
const goldenRatio = 0x9e3779b97f4a7c15

// countsOf returns the counts of a key. It copies the name if the key gets a slot.
func (s *slots[K]) countsOf(key *K, name string) *counts {
	if key == nil {
		return &s.noKey
	}
	hash := uint64(uintptr(unsafe.Pointer(key))) * goldenRatio
	for t, bits := &s.first, firstBits; bits <= lastBits; t, bits = t.next, bits+3 {
		if t.all.Load() == nil {
			t.next = new(slotTable[K])
			t.all.Store(new(make([]slot[K], 1<<bits+probes)))
		}
		if c := countsIn((*t.all.Load())[hash>>(64-bits):][:probes], key, name); c != nil {
			return c
		}
	}
	return &s.noRoom
}

// countsIn returns nil if other keys have all the slots.
func countsIn[K any](slots []slot[K], key *K, name string) *counts {
	var free *slot[K]
	for i := range slots {
		switch slot := &slots[i]; slot.key.Load() {
		case key:
			return slot.counts
		case nil:
			if free == nil {
				free = slot
			}
		}
	}
	if free == nil {
		return nil
	}
	if free.counts == nil {
		free.counts = new(counts)
	}
	free.counts.name = append(free.counts.name[:0], name...)
	free.key.Store(key)
	return free.counts
}

func (c *counts) add(class, bucket int, took time.Duration, isError bool) {
	c.classes[class].Add(1)
	if isError {
		c.errors.Add(1)
	}
	c.times.add(bucket, took)
}

// take returns the counts and resets them. It returns false if all are zero.
func (c *counts) take() (s stats.Series, ok bool) {
	take := func(n *atomic.Uint64) uint64 {
		if n.Load() == 0 { // avoid a write that would take the cache line from the loop
			return 0
		}
		ok = true
		return n.Swap(0)
	}
	for i := range c.classes {
		s.Classes[i] = take(&c.classes[i])
	}
	s.Errors = take(&c.errors)
	for i, n := range c.times.used() {
		if s.Buckets == nil {
			s.Buckets = make([]uint64, i+1)
		}
		s.Buckets[i] = take(n)
	}
	s.Seconds = float64(take(&c.times.sum)) / 1e9
	return s, ok
}

// moveTo moves all counts into sums, keyed by name, and frees the slots that had no requests. nameOf must also accept a
// nil key.
func (s *slots[K]) moveTo(sums map[string]*stats.Series, nameOf func(*K, []byte) string) {
	if more, ok := s.noKey.take(); ok {
		Entry(sums, nameOf(nil, nil)).Add(&more)
	}
	if more, ok := s.noRoom.take(); ok {
		Entry(sums, stats.Other).Add(&more)
	}
	for t := &s.first; t.all.Load() != nil; t = t.next {
		all := *t.all.Load()
		for i := range all {
			slot := &all[i]
			if key := slot.key.Load(); key == nil {
				continue
			} else if more, ok := slot.counts.take(); ok {
				Entry(sums, nameOf(key, slot.counts.name)).Add(&more)
			} else {
				slot.key.Store(nil)
			}
		}
	}
}

// Breakdowns counts the requests of all threads of a worker by route and by host.
type Breakdowns struct {
	mu            sync.Mutex // guards the fields below, and ensures that only one goroutine collects the slots
	routes, hosts stats.Breakdown
}

// Collect adds the new counts of the threads, and returns the totals.
func (b *Breakdowns) Collect(tallies []*Tally) (routes, hosts stats.Breakdown) {
	b.mu.Lock()
	defer b.mu.Unlock()
	byRoute, byHost := map[string]*stats.Series{}, map[string]*stats.Series{}
	for _, t := range tallies {
		t.routes.moveTo(byRoute, routeName)
		t.hosts.moveTo(byHost, hostName)
	}
	b.routes, b.hosts = plus(b.routes, byRoute), plus(b.hosts, byHost)
	return b.routes, b.hosts
}

func plus(b stats.Breakdown, sums map[string]*stats.Series) stats.Breakdown {
	more := make([]stats.Series, 0, len(sums))
	for _, name := range slices.Sorted(maps.Keys(sums)) {
		sums[name].Name = name
		more = append(more, *sums[name])
	}
	return b.Plus(more, stats.MaxSeries, time.Now())
}

func routeName(r *config.Route, _ []byte) string {
	if r == nil {
		return stats.NoRoute
	}
	return r.Label()
}

func hostName(id *route.HostID, name []byte) string {
	if id == nil {
		return anyHost
	}
	switch text := string(name); {
	case strings.HasPrefix(text, "."):
		return "*" + text
	case strings.HasSuffix(text, ".") && text[0] != '~':
		return text + "*"
	default:
		return text
	}
}
