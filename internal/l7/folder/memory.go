package folder

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"
)

const (
	freshFor  = 750 * time.Millisecond // how long a file is served without asking the disk
	maxKept   = 1 << 20                // the largest file that is copied into memory as it is
	maxMemory = 128 << 20              // for all files of a worker, unless an eighth of limits.memory is less
	fileCost  = 768                    // bytes for a file, without its name and bodies
)

type key struct {
	disk *disk
	name string
}

// memory keeps busy files, compressed copies and hashes. It never records that a file is missing, so a new name shows
// at once. Its methods may be called concurrently, and never wait for a disk.
type memory struct {
	limit  *atomic.Int64 // limits.memory
	recent [4096]atomic.Uint64

	mu    sync.RWMutex // guards the fields below
	files map[key]*file
	used  int64
}

var seed = maphash.MakeSeed()

// isBusy notes a request, and reports whether the file has had another one lately. A crawler, which asks for each file
// once, thus displaces nothing.
func (m *memory) isBusy(k key) bool {
	hash := maphash.Comparable(seed, k)
	slots := m.recent[hash%uint64(len(m.recent))&^1:] // two, so that two busy files with the same slot both get in
	last := slots[0].Swap(hash)
	return last == hash || slots[1].Swap(last) == hash
}

func (m *memory) find(k key) *file {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.files[k]
}

// keep returns the kept file with the same version as f. If there is none, it keeps f if there is room, and returns f.
func (m *memory) keep(f *file) *file {
	m.mu.Lock()
	defer m.mu.Unlock()
	if old := m.files[f.key]; old != nil {
		if old.versions == f.versions && old.isYoung == f.isYoung {
			return old
		}
		m.remove(old)
	}
	if m.charge(f, fileCost+int64(len(f.name))) {
		m.files[f.key] = f
	}
	return f
}

// grow reports whether f is kept and may take n more bytes. A negative n gives bytes back.
func (m *memory) grow(f *file, n int64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.files[f.key] == f && m.charge(f, n)
}

func (m *memory) charge(f *file, n int64) bool {
	budget := min(maxMemory, m.limit.Load()/8)
	for n > 0 && m.used+n > budget {
		if n > budget/2 || !m.evict() {
			return false
		}
	}
	m.used += n
	f.cost += n
	return true
}

// evict removes the least recently used of a few random files. It spares files with readers, because their memory would
// stay in use.
func (m *memory) evict() bool {
	var oldest *file
	samples := 16
	for _, f := range m.files {
		if f.readers.Load() == 0 && (oldest == nil || f.checked.Load() < oldest.checked.Load()) {
			oldest = f
		}
		samples--
		if samples == 0 {
			break
		}
	}
	if oldest != nil {
		m.remove(oldest)
	}
	return oldest != nil
}

func (m *memory) remove(f *file) {
	m.used -= f.cost
	delete(m.files, f.key)
}
