package memlimit

import (
	"sync"
	"testing"
	"time"
)

func TestMemoryLevels(t *testing.T) {
	for _, c := range []struct {
		now        int32
		used, want int64
	}{
		{Normal, 84, int64(Normal)}, {Normal, 85, int64(High)}, {Normal, 100, int64(Exceeded)},
		{High, 79, int64(High)}, {High, 77, int64(Normal)}, {High, 100, int64(Exceeded)},
		{Exceeded, 93, int64(Exceeded)}, {Exceeded, 91, int64(High)}, {Exceeded, 10, int64(Normal)},
	} {
		if got := NextLevel(c.now, c.used<<20, 100<<20); int64(got) != c.want {
			t.Errorf("from level %d with %d %% in use: got %d, want %d", c.now, c.used, got, c.want)
		}
	}
	if got := NextLevel(Normal, 1<<40, 0); got != Normal {
		t.Errorf("without a limit: got %d", got)
	}
}

func TestUnusedMemoryIsFreedAfterWork(t *testing.T) {
	at := time.Now()
	for _, c := range []struct {
		name   string
		change func(*Watcher)
		used   int64
		after  time.Duration
		want   bool
	}{
		{"no work", func(*Watcher) {}, 12 << 20, time.Hour, false},
		{"work, then a silence", func(m *Watcher) { m.lastBurst = at.Add(20 * time.Second) }, 13 << 20, 25 * time.Second, true},
		{"recent allocations", func(m *Watcher) { m.lastBurst = at.Add(20 * time.Second) },
			13 << 20, 24 * time.Second, false},
		{"freed recently", func(m *Watcher) { m.lastBurst = at.Add(time.Second) }, 13 << 20, 9 * time.Second, false},
		{"a small heap", func(m *Watcher) { m.lastBurst = at.Add(time.Second) }, 7 << 20, time.Hour, false},
		{"a large heap of which little was freed", func(m *Watcher) {
			m.lastBurst = at.Add(time.Second)
			m.freeInterval, m.usedAfterFree = maxFreeInterval, 100<<20
		}, 110 << 20, time.Minute, false},
		{"the same after it has grown", func(m *Watcher) {
			m.lastBurst = at.Add(time.Second)
			m.freeInterval, m.usedAfterFree = maxFreeInterval, 100<<20
		}, 130 << 20, time.Minute, true},
		{"short of memory", func(m *Watcher) { m.Level.Store(High) }, 13 << 20, 11 * time.Second, true},
	} {
		m := Watcher{freeInterval: minFreeInterval, lastFree: at, lastBurst: at, usedAfterFree: 12 << 20}
		c.change(&m)
		if got := m.freeDue(c.used, at.Add(c.after)); got != c.want {
			t.Errorf("%s: due is %v", c.name, got)
		}
	}
}

func TestAShortageFreesPooledBuffersAtOnce(t *testing.T) {
	const size = 64 << 20
	var m Watcher
	m.Init()
	m.Level.Store(Exceeded)
	var pool sync.Pool
	buffer := new([size]byte)
	m.Free()
	before := m.Used.Load()
	pool.Put(buffer)
	m.Free()
	if freed := before - m.Used.Load(); freed < size/2 {
		t.Errorf("%d of %d bytes were freed", freed, size)
	}
}

func TestScrapesDoNotKeepAProcessFromRest(t *testing.T) {
	for perSecond, want := range map[uint64]bool{1 << 10: false, 1 << 20: true, 4 << 20: false} {
		m, now, due := Watcher{freeInterval: minFreeInterval}, time.Now(), false
		for second := range uint64(60) {
			now = now.Add(time.Second)
			m.noteAllocated(second*perSecond, now)
			due = due || m.freeDue(40<<20, now)
		}
		if due != want {
			t.Errorf("at %d bytes a second, due is %v", perSecond, due)
		}
	}
}
