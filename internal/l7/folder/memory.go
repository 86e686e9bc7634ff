package folder

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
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

	mu     sync.RWMutex // guards the fields below
	files  map[key]*file
	used   int64
	pinned int64                // the cost of all files with pins
	pins   map[pin]int          // counts downloads
	shares map[netip.Addr]int64 // the size of the files that each site has pinned
}

type pin struct {
	file *file
	site netip.Addr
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

func (m *memory) budget() int64 { return min(maxMemory, m.limit.Load()/8) }

func (m *memory) charge(f *file, n int64) bool {
	budget := m.budget()
	for n > 0 && m.used+n > budget {
		if n > budget/2 || !m.evict() {
			return false
		}
	}
	m.used += n
	f.cost += n
	if f.pins > 0 {
		m.pinned += n
	}
	return true
}

// pin reports whether a client may keep f in memory for the time of a download. Once half of the memory is pinned, the
// rest is for clients that hold little. Otherwise one client's unread downloads would end compression for everyone.
func (m *memory) pin(f *file, owner fairshare.Client) bool {
	p := pin{f, fairshare.Site(owner.Network)}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.pins[p] == 0 {
		free := max(0, m.budget()-m.pinned)
		isScarce := free < m.pinned+f.cost
		holdsMuch := m.shares[p.site] > free/16
		if isScarce && holdsMuch {
			return false
		}
		m.shares[p.site] += f.size()
	}
	if f.pins == 0 {
		m.pinned += f.cost
	}
	m.pins[p]++
	f.pins++
	return true
}

func (m *memory) unpin(f *file, owner fairshare.Client) {
	p := pin{f, fairshare.Site(owner.Network)}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pins[p]--
	f.pins--
	if f.pins == 0 {
		m.pinned -= f.cost
	}
	if m.pins[p] == 0 {
		delete(m.pins, p)
		m.shares[p.site] -= f.size()
	}
	if m.shares[p.site] == 0 {
		delete(m.shares, p.site)
	}
}

// evict removes the least recently used of a few random files. It spares files in use, because their memory would not
// be freed.
func (m *memory) evict() bool {
	var oldest *file
	const usualSamples, maxSamples = 16, 256 // the first few may all be in use
	samples := 0
	for _, f := range m.files {
		isIdle := f.pins == 0 && f.users.Load() == 0
		if isIdle && (oldest == nil || f.checked.Load() < oldest.checked.Load()) {
			oldest = f
		}
		samples++
		if oldest != nil && samples >= usualSamples || samples == maxSamples {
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
	if s := f.snapshot.Swap(nil); s != nil {
		go s.Close() // freeing its pages takes too long for the lock
	}
}
