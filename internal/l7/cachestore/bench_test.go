package cachestore

import (
	"encoding/binary"
	"fmt"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// BenchmarkHit reads random small objects. The cost of more objects is that of the processor's
// caches: an index entry and a record.
func BenchmarkHit(b *testing.B) {
	for _, objects := range []int{1000, 10_000_000} {
		b.Run(fmt.Sprint(objects), func(b *testing.B) {
			s := open(b, newMemory(b, 6<<30))
			w := s.NewWriter()
			body := make([]byte, 100)
			key := []byte("https://shop.example/products/00000000")
			now := time.Now()
			for i := range objects {
				binary.LittleEndian.PutUint64(key[len(key)-8:], uint64(i))
				f, _ := w.Begin(key, now)
				for f.Head(body, Meta{Length: 100}) != nil {
					time.Sleep(time.Millisecond)
				}
				_, _ = f.Append(body)
				f.End()
			}
			n, missed, begin := uint64(1), 0, cpuTime()
			for b.Loop() {
				n = n*6364136223846793005 + 1442695040888963407
				binary.LittleEndian.PutUint64(key[len(key)-8:], n>>32%uint64(objects))
				o, state := s.Find(key, now)
				if state != Whole {
					missed++
					continue
				}
				part, _ := o.Body(0)
				copy(body, part.Bytes())
				part.Release()
				o.Release()
			}
			reportCPU(b, begin)
			b.ReportMetric(float64(missed)/float64(b.N), "misses/op")
		})
	}
}

// cpuTime returns the CPU time that the process has used, because the machine may be busy.
func cpuTime() time.Duration {
	var u unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func reportCPU(b *testing.B, begin time.Duration) {
	b.ReportMetric(float64(cpuTime()-begin)/float64(b.N), "cpu-ns/op")
}

// BenchmarkTurnover stores objects that evict others.
func BenchmarkTurnover(b *testing.B) {
	for _, size := range []int{1000, 64 << 10} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			s := open(b, newMemory(b, 256<<20))
			w := s.NewWriter()
			body := make([]byte, size)
			key := []byte("https://shop.example/products/00000000")
			b.SetBytes(int64(size))
			now, n, waits, begin := time.Now(), uint64(0), 0, cpuTime()
			for b.Loop() {
				n++
				binary.LittleEndian.PutUint64(key[len(key)-8:], n)
				f, _ := w.Begin(key, now)
				for f.Head(nil, Meta{Length: int64(size)}) != nil {
					time.Sleep(100 * time.Microsecond)
					waits++
				}
				_, _ = f.Append(body)
				f.End()
			}
			reportCPU(b, begin)
			b.ReportMetric(float64(waits)/float64(b.N), "waits/op")
		})
	}
}

// BenchmarkPurge removes 100 000 objects by their tag.
func BenchmarkPurge(b *testing.B) {
	s := open(b, newMemory(b, 512<<20))
	w := s.NewWriter()
	tag := []uint64{s.Tag([]byte("red"))}
	var purge, finish time.Duration
	for b.Loop() {
		for i := range 100_000 {
			f, _ := w.Begin(fmt.Appendf(nil, "https://shop.example/%d", i), time.Now())
			for f.Head(nil, Meta{Tags: tag}) != nil {
				time.Sleep(time.Millisecond)
			}
			f.End()
		}
		begin := time.Now()
		number, err := s.Purge(b.Context(), Purge{Scope: ScopeTag, Text: "red"})
		purge += time.Since(begin)
		if err != nil {
			b.Fatal(err)
		}
		for _, finished := s.Purges(); finished < number; _, finished = s.Purges() {
			time.Sleep(time.Millisecond)
		}
		finish += time.Since(begin)
	}
	b.ReportMetric(float64(purge.Microseconds())/float64(b.N), "us-to-effect")
	b.ReportMetric(float64(finish.Milliseconds())/float64(b.N), "ms-to-free")
}
