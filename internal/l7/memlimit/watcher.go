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
	minFreeInterval = 10 * time.Second
	maxFreeInterval = 10 * time.Minute
	largeHeap       = 64 << 20
	minFreeable     = 8 << 20 // below this memory use, debug.FreeOSMemory is not worth calling
	// A burst begins when the process has allocated burstStart bytes since Free. It lasts while the process allocates
	// another burstStep bytes within half of minFreeInterval, which is more than health checks and scrapes usually do.
	burstStart, burstStep = 1 << 20, 8 << 20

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
	allocated     uint64           // bytes allocated until lastBurst or lastFree, whichever is later
	lastBurst     time.Time        // when Read last noticed that a burst began or went on
	lastFree      time.Time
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
	memoryAllocated
)

// Read returns the memory in use, in bytes, and notes whether the process allocates.
func (m *Watcher) Read() int64 {
	metrics.Read(m.samples)
	used := int64(m.samples[memoryTotal].Value.Uint64() - m.samples[memoryReleased].Value.Uint64())
	m.noteAllocated(m.samples[memoryAllocated].Value.Uint64(), time.Now())
	m.Used.Store(used)
	return used
}

// noteAllocated updates lastBurst, given the bytes that the process has allocated since its start.
func (m *Watcher) noteAllocated(total uint64, now time.Time) {
	if more := total - m.allocated; more >= burstStep || more >= burstStart && !m.lastBurst.After(m.lastFree) {
		m.allocated, m.lastBurst = total, now
	}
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
	m.allocated, m.lastFree = m.samples[memoryAllocated].Value.Uint64(), time.Now()
}

// freeDue reports whether it is time to return unused memory to the system. That happens at most once per freeInterval,
// and for one of two reasons: memory is short, or a burst of requests has ended. After a burst, the garbage collector
// might otherwise not run for minutes.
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
	return m.lastBurst.After(m.lastFree) && now.Sub(m.lastBurst) >= minFreeInterval/2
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
		{Name: "/gc/heap/allocs:bytes"}}
	m.freeInterval = minFreeInterval
}
