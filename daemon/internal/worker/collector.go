package worker

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/pace"
)

// basePercent is a worker's GOGC. With Go's default of 100, the garbage from TLS handshakes would double the heap of an
// idle worker. The lower value costs little, because requests allocate nothing.
const basePercent = 50

// minGarbage is the minimum number of bytes that a worker with HTTP/3 or handlers may allocate between two garbage
// collections. Unlike the rest of the proxy, quic-go and net/http allocate for every request. Without this minimum, the
// collector would run many times per second on a small heap.
const minGarbage = 32 << 20

// collectorInterval is how often the garbage collector's settings are updated while the server is starting or its
// requests allocate.
const collectorInterval = 250 * time.Millisecond

// memoryUser is the part of proxy.Proxy that paceCollector consults to tune the garbage collector.
type memoryUser interface {
	MemoryLimit() int64
	Allocates() bool
}

var _ memoryUser = (*proxy.Proxy)(nil)

// paceCollector tunes the garbage collector until ctx ends. It sets Go's memory limit below the server's limit, so that
// the collector works harder before the server starts rejecting requests. If they allocate, it also raises GOGC
// while the heap is small, unless the operator has set GOGC.
func paceCollector(ctx context.Context, s memoryUser) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	limit, percent, fixed := int64(0), basePercent, os.Getenv("GOGC") != ""
	for {
		interval := 2 * time.Second
		if limit == 0 || s.Allocates() {
			interval = collectorInterval
		}
		select {
		case <-ctx.Done():
			return
		case <-pace.After(interval):
		}
		if now := s.MemoryLimit(); now != limit {
			limit = now
			debug.SetMemoryLimit(limit / 100 * 80)
		}
		next := basePercent
		if s.Allocates() {
			metrics.Read(samples)
			next = max(basePercent, garbagePercent(samples[0].Value.Uint64()))
		}
		if next != percent && !fixed {
			percent = next
			debug.SetGCPercent(percent)
		}
	}
}

// garbagePercent returns minGarbage as a percentage of the live heap. The heap size is rounded so that GOGC seldom
// changes, because each change stops all threads.
func garbagePercent(live uint64) int {
	const step = 4 << 20
	return int(100 * minGarbage / (live/step*step + step))
}
