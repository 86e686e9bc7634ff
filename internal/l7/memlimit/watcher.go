package memlimit

import (
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Memory levels.
const (
	Normal   int32 = iota
	High           // connections close after their next response; idle connections are closed early
	Exceeded       // requests and connections are rejected, see Shares
)

const (
	Interval = 250 * time.Millisecond
	// minFreeInterval is the minimum time between two calls of debug.FreeOSMemory. If the heap exceeds largeHeap and a
	// call frees less than a quarter of it, the interval doubles, up to maxFreeInterval.
	minFreeInterval   = 10 * time.Second
	maxFreeInterval   = 10 * time.Minute
	largeHeap         = 64 << 20
	minFreeable       = 8 << 20 // below this memory use, debug.FreeOSMemory is not worth calling
	defaultHostMemory = 1 << 30 // used if the memory of the host cannot be read
)

// Watcher compares the memory use of the process with its limit.
type Watcher struct {
	Level  atomic.Int32
	Used   atomic.Int64
	Limit  atomic.Int64
	Shares atomic.Pointer[Shares] // nil unless Level is Exceeded

	windows, bodies reservations

	samples       []metrics.Sample // the fields from here on belong to the watcher's goroutine
	gcCycles      uint64           // garbage collections so far
	lastGC        time.Time        // when Read last noticed that the garbage collector had run
	lastFree      time.Time
	lastFreeCycle uint64 // gcCycles at lastFree
	freeInterval  time.Duration
	usedAfterFree int64 // bytes in use after the last call of debug.FreeOSMemory
	LastWarning   time.Time

	PressureClosed      uint64 // connections closed so far because kernel TCP memory was short
	LastPressureWarning time.Time
}

// Indices of Watcher.samples.
const (
	memoryTotal = iota
	memoryReleased
	memoryCycles
)

// Read returns the memory in use, in bytes, and notes whether the garbage collector ran.
func (m *Watcher) Read() int64 {
	metrics.Read(m.samples)
	used := int64(m.samples[memoryTotal].Value.Uint64() - m.samples[memoryReleased].Value.Uint64())
	if cycles := m.samples[memoryCycles].Value.Uint64(); cycles != m.gcCycles {
		m.gcCycles, m.lastGC = cycles, time.Now()
	}
	m.Used.Store(used)
	return used
}

// NextLevel returns the new memory level, given the current one. It uses hysteresis so that the level does not flap.
// For example, High begins at 85 % of the limit, but ends only below 78 %.
func NextLevel(now int32, used, limit int64) int32 {
	share := func(percent int64) int64 { return limit / 100 * percent }
	switch {
	case limit <= 0:
		return Normal
	case used >= limit, now == Exceeded && used >= share(92):
		return Exceeded
	case used >= share(85), now >= High && used >= share(78):
		return High
	}
	return Normal
}

// FreeUnused collects garbage and returns unused memory to the system, if freeDue says that it is time.
func (m *Watcher) FreeUnused(used int64) {
	if !m.freeDue(used, time.Now()) {
		return
	}
	m.Free()
	if m.usedAfterFree > used/4*3 && used > largeHeap {
		m.freeInterval = min(2*m.freeInterval, maxFreeInterval)
	}
}

// Free collects garbage, returns unused memory to the system and reads the use again. It blocks, so no loop may call it.
func (m *Watcher) Free() {
	if m.Level.Load() > Normal {
		runtime.GC() // what closed requests have put into a sync.Pool survives one collection
	}
	debug.FreeOSMemory()
	m.usedAfterFree = m.Read()
	m.lastFree, m.lastFreeCycle = time.Now(), m.gcCycles
}

// freeDue reports whether it is time to return unused memory to the system. That happens at most once per freeInterval,
// and for one of two reasons: memory is short, or a burst of requests has ended. After a burst, the garbage collector
// might otherwise not run for minutes. freeDue recognises the end of a burst by the collector: it has run since the
// last call to Free, but not in the last few seconds.
//
// As a side effect, freeDue resets freeInterval to its minimum if memory use has grown by a quarter.
func (m *Watcher) freeDue(used int64, now time.Time) bool {
	if used > m.usedAfterFree+m.usedAfterFree/4+minFreeable/2 {
		m.freeInterval = minFreeInterval
	}
	switch {
	case used < minFreeable, now.Sub(m.lastFree) < m.freeInterval:
		return false
	case m.Level.Load() > Normal:
		return true
	}
	return m.gcCycles != m.lastFreeCycle && now.Sub(m.lastGC) >= minFreeInterval/2
}

// OfHost is the memory of the host or of the control group, whichever is less, in
// bytes.
var OfHost = sync.OnceValue(func() int64 {
	var info unix.Sysinfo_t
	most := int64(defaultHostMemory)
	if unix.Sysinfo(&info) == nil {
		most = int64(info.Totalram) * int64(info.Unit)
	}
	groups, _ := os.ReadFile("/proc/self/cgroup")
	_, path, ok := strings.Cut(strings.TrimSpace(string(groups)), "0::")
	for ok && path != "" {
		text, err := os.ReadFile(filepath.Join("/sys/fs/cgroup", path, "memory.max"))
		if n, bad := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil && bad == nil {
			most = min(most, n)
		}
		if path == "/" || path == "." {
			break
		}
		path = filepath.Dir(path)
	}
	return most
})

// Init prepares the watcher for its goroutine.
func (m *Watcher) Init() {
	m.samples = []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"},
		{Name: "/gc/cycles/total:gc-cycles"}}
	m.freeInterval = minFreeInterval
}
