package cachestore

import (
	"container/list"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// trace is a made-up sequence of requests with the properties that matter to an eviction:
// popularity by Zipf's law that moves slowly, a fifth of requests for objects that are never
// asked for again, and sizes over two orders of magnitude.
type trace struct {
	random *rand.Rand
	sums   []float64 // cumulative popularity, indexed by rank
	n      int
}

const traceObjects = 400_000

func newTrace(skew float64) *trace {
	t := &trace{random: rand.New(rand.NewPCG(1, 2))}
	sum := 0.0
	for i := range traceObjects {
		sum += math.Pow(float64(i+1), -skew)
		t.sums = append(t.sums, sum)
	}
	return t
}

func (t *trace) next() (object uint64, size int) {
	t.n++
	if t.random.IntN(5) == 0 {
		object = 1<<40 + uint64(t.n)
	} else {
		want := t.random.Float64() * t.sums[traceObjects-1]
		low, high := 0, traceObjects-1
		for low < high {
			if middle := (low + high) / 2; t.sums[middle] < want {
				low = middle + 1
			} else {
				high = middle
			}
		}
		object = uint64(low + t.n/50) // a new object becomes the first every 50 requests
	}
	h := object * 0x9e3779b97f4a7c15
	h ^= h >> 29
	return object, 300 + int(2000*math.Exp(float64(h%1000)/250-2))
}

// BenchmarkHitRatio compares the eviction with an exact LRU of the same size, which has neither
// segments nor an index.
func BenchmarkHitRatio(b *testing.B) {
	for _, skew := range []float64{0.7, 0.9, 1.1} {
		b.Run(fmt.Sprint(skew), func(b *testing.B) {
			s, err := attach(newMemory(b, 64<<20))
			if err != nil {
				b.Fatal(err)
			}
			defer s.Close()
			w := s.NewWriter()
			t, lru := newTrace(skew), newLRU(64<<20)
			body, now, hits, lruHits := make([]byte, 1<<20), time.Now(), 0, 0
			key := []byte("https://shop.example/00000000")
			for b.Loop() {
				object, size := t.next()
				if lru.get(object, size) {
					lruHits++
				}
				binary.LittleEndian.PutUint64(key[len(key)-8:], object)
				o, state := s.Find(key, now)
				if state == Whole {
					o.Release()
					hits++
					continue
				}
				f, _ := w.Begin(key, now)
				if f.Head(nil, Meta{Length: int64(size)}) != nil {
					s.maintain()
					f.Break()
					continue
				}
				_, _ = f.Append(body[:size])
				f.End()
			}
			stats := s.Stats()
			b.ReportMetric(100*float64(hits)/float64(b.N), "%hits")
			b.ReportMetric(100*float64(lruHits)/float64(b.N), "%hits-LRU")
			b.ReportMetric(100*float64(stats.CopiedBytes)/float64(stats.CopiedBytes+stats.EvictedBytes), "%copied")
		})
	}
}

type lru struct {
	left  int
	order *list.List
	byID  map[uint64]*list.Element
}

type lruObject struct {
	id   uint64
	size int
}

func newLRU(size int) *lru {
	return &lru{left: size, order: list.New(), byID: map[uint64]*list.Element{}}
}

func (l *lru) get(id uint64, size int) bool {
	if e := l.byID[id]; e != nil {
		l.order.MoveToFront(e)
		return true
	}
	l.byID[id] = l.order.PushFront(lruObject{id, size})
	for l.left -= size; l.left < 0; {
		oldest := l.order.Remove(l.order.Back()).(lruObject)
		delete(l.byID, oldest.id)
		l.left += oldest.size
	}
	return false
}
