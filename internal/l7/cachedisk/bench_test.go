package cachedisk

import (
	"flag"
	"os"
	"path/filepath"
	"testing"
	"time"
)

var benchDir = flag.String("disk", "", "directory on the device that BenchmarkRead and BenchmarkWrite measure; default: a temporary one")

func benchDisk(b *testing.B) (*Disk, *index, *os.File) {
	dir := *benchDir
	if dir == "" {
		dir = b.TempDir()
	}
	path := filepath.Join(dir, "lbd-bench")
	f, err := Preallocate(path, MinSize)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { f.Close(); os.Remove(path) })
	x := newIndex()
	return x.open(b, OSFile{f}), x, f
}

// BenchmarkWrite writes batches of 2 MiB, each with a Sync.
func BenchmarkWrite(b *testing.B) {
	d, _, _ := benchDisk(b)
	b.SetBytes(2 << 20)
	for b.Loop() {
		batch := d.Batch()
		for range 64 {
			batch.Add(1, 32<<10-recordHeader)
		}
		batch.Write(always, func(int, uint64, uint64) {})
		done := make(chan struct{})
		d.Queue(func() { close(done) })
		<-done
	}
}

// BenchmarkRead reads records of 32 KiB from the memory of the kernel.
func BenchmarkRead(b *testing.B) {
	d, x, _ := benchDisk(b)
	batch := d.Batch()
	for hash := range uint64(64) {
		batch.Add(hash, 32<<10-recordHeader)
	}
	batch.Write(always, func(_ int, hash, place uint64) { x.mu.Lock(); x.places[hash] = place; x.mu.Unlock() })
	done := make(chan struct{})
	d.Queue(func() { close(done) })
	<-done
	b.SetBytes(32 << 10)
	var slowest time.Duration
	for i := uint64(0); b.Loop(); i++ {
		begin := time.Now()
		if _, err := x.get(d, i%64); err != nil {
			b.Fatal(err)
		}
		slowest = max(slowest, time.Since(begin))
	}
	b.ReportMetric(float64(slowest.Microseconds()), "max-µs")
}
