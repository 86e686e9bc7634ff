package folder

import (
	"hash/maphash"
	"net/netip"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
)

func newMemory(budget int64) *memory {
	m := &memory{limit: new(atomic.Int64), files: map[key]*file{}, pins: map[pin]int{}, shares: map[netip.Addr]int64{}}
	m.limit.Store(8 * budget)
	return m
}

// keepFile adds a file whose size and cost are both the given number of bytes.
func keepFile(m *memory, name string, size int64) *file {
	f := m.keep(&file{key: key{name: name}, versions: [len(codings)]version{{size: size}}})
	m.grow(f, size-f.cost)
	return f
}

func TestUnreadDownloadsLeaveMemoryForOthers(t *testing.T) {
	m := newMemory(maxMemory)
	held := map[*file]fairshare.Client{}
	download := func(name, address string) bool {
		f := m.keep(&file{key: key{name: name}, versions: [len(codings)]version{{size: maxKept}}})
		f.users.Add(1) // as a lookup does, so that growing cannot evict the file itself
		defer f.users.Add(-1)
		owner := fairshare.Client{Network: netip.MustParseAddr(address)}
		if !m.grow(f, maxKept) || !m.pin(f, owner) {
			return false
		}
		held[f] = owner
		return true
	}
	for i := range 2 * maxMemory / maxKept {
		download(strconv.Itoa(i), "192.0.2.1")
	}
	if len(held) > maxMemory/maxKept/2 || !download("other", "198.51.100.1") {
		t.Errorf("one client holds %d files, and leaves too little", len(held))
	}
	for f, owner := range held {
		m.unpin(f, owner)
	}
	if m.pinned != 0 || len(m.pins)+len(m.shares) != 0 {
		t.Errorf("%d bytes stay pinned, by %v", m.pinned, m.shares)
	}
}

func TestTwoFilesWithOneSlotBothBecomeBusy(t *testing.T) {
	m := newMemory(0)
	slot := func(k key) uint64 { return maphash.Comparable(seed, k) % uint64(len(m.recent)) }
	a, b := key{name: "a"}, key{name: "b"}
	for i := 0; slot(a) != slot(b); i++ {
		b.name = strconv.Itoa(i)
	}
	for i, k := range []key{a, b, a, b, b} {
		expect(t, "request "+strconv.Itoa(i), m.isBusy(k), i >= 2)
	}
}

func TestAFileDisplacesOthersOnlyForHalfOfTheBudget(t *testing.T) {
	for n, want := range map[int64]struct {
		grows bool
		files int
	}{4000: {true, 2}, 4001: {true, 1}, 5000: {true, 1}, 5001: {false, 2}} {
		m := newMemory(10000)
		keepFile(m, "idle", 5000)
		f := keepFile(m, "growing", 1000)
		f.users.Add(1)
		expect(t, "grows", m.grow(f, n), want.grows)
		expect(t, "files", len(m.files), want.files)
	}
}

func TestAFileCanShrinkBeyondALoweredBudget(t *testing.T) {
	m := newMemory(10000)
	f := keepFile(m, "a", 1000)
	m.limit.Store(0)
	expect(t, "shrinks", m.grow(f, 0) && m.grow(f, -1), true)
	expect(t, "used", m.used, 999)
}

func TestTheOldestIdleFileIsEvictedFirst(t *testing.T) {
	m := newMemory(maxMemory)
	for i := range 16 {
		keepFile(m, strconv.Itoa(i), 1000).checked.Store(int64(i))
	}
	for i := range 16 {
		m.evict()
		expect(t, "the oldest file", m.find(key{name: strconv.Itoa(i)}), nil)
	}
}

func TestFilesInUseAreNotEvicted(t *testing.T) {
	m := newMemory(200 * 1000)
	for i := range 100 {
		keepFile(m, "used"+strconv.Itoa(i), 1000).users.Add(1)
		keepFile(m, "pinned"+strconv.Itoa(i), 1000).pins++
	}
	expect(t, "a further file is kept", m.find(keepFile(m, "a", 1000).key), nil)
	m.find(key{name: "used0"}).users.Add(-1)
	expect(t, "the only idle file is found", m.evict(), true)
}

func TestAPinIsRejectedOnlyIfMemoryIsScarceAndItsClientHoldsMuch(t *testing.T) {
	client, other := fairshare.Client{Network: netip.MustParseAddr("192.0.2.1")}, fairshare.Client{}
	for _, c := range []struct {
		own, others, next int64
		want              bool
	}{{19000, 0, 2000, true}, {19000, 0, 2001, false}, {1000, 23000, 1000, true}, {1001, 22999, 1000, false}} {
		m := newMemory(40000)
		own := keepFile(m, "own", c.own)
		m.pin(own, client)
		m.pin(keepFile(m, "others", c.others), other)
		expect(t, "another file", m.pin(keepFile(m, "next", c.next), client), c.want)
		expect(t, "the same file again", m.pin(own, client), true)
	}
}

func TestAPinnedFileCountsOnceWithItsPresentCost(t *testing.T) {
	m, client := newMemory(maxMemory), fairshare.Client{}
	f := keepFile(m, "a", 1000)
	m.pin(f, client)
	m.pin(f, client)
	m.grow(f, 1)
	for _, want := range []int64{1001, 0} {
		m.unpin(f, client)
		expect(t, "pinned", m.pinned, want)
	}
}
