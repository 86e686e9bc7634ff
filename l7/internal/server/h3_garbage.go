package server

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
)

// garbageH3 is how many bytes a worker with HTTP/3 may allocate between two garbage collections, at
// least. quic-go allocates for every request and handshake, unlike the rest of the proxy. With a
// small heap, the collector would run many times per second.
const garbageH3 = 32 << 20

// collectorPace raises GOGC while the heap is small. limits.memory still applies.
type collectorPace struct {
	sockets atomic.Int32 // of HTTP/3

	mu     sync.Mutex
	base   int // percentage without HTTP/3
	raised int // current percentage; 0: base
}

// collector belongs to the process, as GOGC does.
var collector collectorPace

// adjust sets the pace for the current heap, unless the operator has set GOGC.
func (c *collectorPace) adjust() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sockets.Load() == 0 || os.Getenv("GOGC") != "" {
		if c.raised != 0 {
			debug.SetGCPercent(c.base)
		}
		c.raised = 0
		return
	}
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gogc:percent"}}
	metrics.Read(samples)
	if c.raised == 0 {
		c.base = int(samples[1].Value.Uint64())
	}
	if percent := max(c.base, garbagePercent(samples[0].Value.Uint64())); percent != c.raised {
		c.raised = percent
		debug.SetGCPercent(percent)
	}
}

// garbagePercent returns garbageH3 as a share of the live heap. It is rounded, because each change
// stops all threads.
func garbagePercent(live uint64) int {
	const step = 4 << 20
	return int(100 * garbageH3 / (live/step*step + step))
}
