package quota

import (
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// open opens a memory as another process would do.
func open(t testing.TB, f *os.File) *Table {
	t.Helper()
	table, err := Open(f)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(table.Close)
	return table
}

func memory(t testing.TB) *os.File {
	t.Helper()
	f, err := Create()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// In any period, no more requests are allowed than the burst and the rate of that period, whichever
// process gets them.
func TestRatesAreNeverExceeded(t *testing.T) {
	f := memory(t)
	tables := []*Table{open(t, f), open(t, f)}
	for _, o := range tables { // exactly the same clock
		o.started, o.clock = tables[0].started, tables[0].clock
	}
	key := uint64(0)
	rapid.Check(t, func(t *rapid.T) {
		key++
		perSecond, burst := rapid.Float64Range(0.5, 1000).Draw(t, "rate"), rapid.IntRange(1, 20).Draw(t, "burst")
		interval := time.Duration(float64(time.Second) / perSecond)
		tolerance := interval * time.Duration(burst-1)
		now := tables[0].started
		var allowedAt []time.Time
		for i, ms := range rapid.SliceOfN(rapid.IntRange(0, 300), 1, 100).Draw(t, "gaps") {
			now = now.Add(time.Duration(ms) * time.Millisecond)
			wait := tables[i%2].Take(key, now, interval, tolerance)
			if wait == 0 {
				allowedAt = append(allowedAt, now)
			} else if tables[(i+1)%2].Take(key, now.Add(wait-1), interval, tolerance) == 0 {
				t.Fatal("a request was allowed before the end of the returned wait")
			}
		}
		for i := range allowedAt {
			for j := i; j < len(allowedAt); j++ {
				allowed := float64(burst) + perSecond*allowedAt[j].Sub(allowedAt[i]).Seconds()
				if float64(j-i+1) > allowed+1e-3 {
					t.Fatalf("%d requests in %v, allowed %.3f", j-i+1, allowedAt[j].Sub(allowedAt[i]), allowed)
				}
			}
		}
	})
}

func TestKeysWithTheFewestRequestsAreReplaced(t *testing.T) {
	l := open(t, memory(t))
	now := time.Now()
	take := func(i int) time.Duration { // all in one set
		return l.Take(uint64(i)*(rateCount/ways), now, time.Second, 99*time.Second)
	}
	for range 100 {
		take(1)
	}
	if take(1) == 0 {
		t.Fatal("not limited")
	}
	for i := 2; i < 100; i++ {
		take(i)
	}
	if take(1) == 0 {
		t.Error("many other keys replaced a limited one")
	}
}

// inParallel calls f from several goroutines for each process at once.
func inParallel(tables []*Table, f func(*Table)) {
	var begin, done sync.WaitGroup
	begin.Add(1)
	for range 40 {
		for _, o := range tables {
			done.Go(func() {
				begin.Wait()
				f(o)
			})
		}
	}
	begin.Done()
	done.Wait()
}

func TestLimitsAreExactForRequestsAtOnce(t *testing.T) {
	f := memory(t)
	tables := []*Table{open(t, f), open(t, f)}
	now := time.Now()
	for key := range uint64(200) {
		var passed, acquired atomic.Int32
		inParallel(tables, func(o *Table) {
			if o.Take(key, now, time.Hour, 9*time.Hour) == 0 {
				passed.Add(1)
			}
			if _, ok := o.Acquire(key<<countBits|key, 10); ok {
				acquired.Add(1)
			}
		})
		if passed.Load() != 10 || acquired.Load() != 10 {
			t.Fatalf("key %d: %d requests passed the rate and %d the limit of concurrent ones, want 10",
				key, passed.Load(), acquired.Load())
		}
	}
}

// count returns the number of uses of a key.
func count(t *Table, key uint64) int {
	use, _ := t.Acquire(key, 0)
	defer t.Release(use)
	return t.Count(use) - 1
}

// Many keys enter and leave the 8 entries of one set.
func TestUsesEndExactly(t *testing.T) {
	f := memory(t)
	tables := []*Table{open(t, f), open(t, f)}
	var inUse [6]atomic.Int32
	inParallel(tables, func(o *Table) {
		for i := range 2000 {
			n := i % len(inUse)
			key := uint64(n+1) << countBits
			use, ok := o.Acquire(key, 3)
			if !ok {
				continue
			}
			if now := inUse[n].Add(1); now > 3 {
				t.Errorf("%d uses of key %d, want at most 3", now, n)
			}
			inUse[n].Add(-1)
			o.Release(use)
		}
	})
	for n := range inUse {
		if left := count(tables[0], uint64(n+1)<<countBits); left != 0 {
			t.Errorf("key %d has %d uses at the end", n, left)
		}
	}
}

func TestUsesOfAKilledProcessEnd(t *testing.T) {
	f := memory(t)
	lives, dies := open(t, f), open(t, f)
	var use Use
	for _, o := range []*Table{dies, dies, lives} {
		var ok bool
		use, ok = o.Acquire(1<<countBits, 3)
		if !ok {
			t.Fatal("not acquired")
		}
	}
	if _, ok := lives.Acquire(1<<countBits, 3); ok {
		t.Fatal("a fourth use of three")
	}
	dies.unlock(dies.process) // as the kernel does it
	lives.Collect()
	next := open(t, f)
	if got := count(next, 1<<countBits); got != 1 {
		t.Errorf("%d uses are left, want that of the live process", got)
	}
	lives.Release(use)
	if got := count(next, 1<<countBits); got != 0 {
		t.Errorf("%d uses at the end", got)
	}
}

// While uses move, the count is exact for other processes. Then each process ends its own.
func TestUsesMoveBetweenProcesses(t *testing.T) {
	f := memory(t)
	from, to, third := open(t, f), open(t, f), open(t, f)
	const key, limit = 7 << countBits, 100
	var uses []Use
	for range limit {
		use, _ := from.Acquire(key, limit)
		uses = append(uses, use)
	}
	var done atomic.Bool
	var watch sync.WaitGroup
	watch.Go(func() {
		for !done.Load() {
			if _, ok := third.Acquire(key, limit); ok {
				t.Error("a use above the limit")
				return
			}
		}
	})
	for i, use := range uses {
		uses[i] = to.TakeOver(key, use, from.Process())
	}
	done.Store(true)
	watch.Wait()
	from.Close()
	if count(third, key) != limit {
		t.Errorf("%d uses are left after the end of the first process, want %d", count(third, key), limit)
	}
	for _, use := range uses {
		to.Release(use)
	}
	if got := count(third, key); got != 0 {
		t.Errorf("%d uses at the end", got)
	}
}

func TestUsesOfAnEndedProcessAreCountedAgain(t *testing.T) {
	f := memory(t)
	from, to := open(t, f), open(t, f)
	const key = 7 << countBits
	use, _ := from.Acquire(key, 1)
	place := from.Process()
	from.Close()
	for i, place := range []int{place, -1, maxProcesses} {
		to.TakeOver(key, use, place)
		if got := count(to, key); got != i+1 {
			t.Errorf("%d uses, want %d", got, i+1)
		}
	}
}

func TestOtherMemoryIsRefused(t *testing.T) {
	f := memory(t)
	open(t, f).header.layout.Store(1)
	if _, err := Open(f); err == nil {
		t.Error("another layout was accepted")
	}
	if Fits(f) || !Fits(memory(t)) {
		t.Error("Fits is wrong")
	}
	short, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer short.Close()
	if _, err := Open(short); err == nil {
		t.Error("an empty file was accepted")
	}
}

func BenchmarkTake(b *testing.B) {
	t, now := open(b, memory(b)), time.Now()
	for b.Loop() {
		now = now.Add(time.Microsecond)
		t.Take(7, now, 1, time.Second)
	}
}

func BenchmarkUse(b *testing.B) {
	t := open(b, memory(b))
	for b.Loop() {
		use, _ := t.Acquire(7<<countBits, 10)
		t.Release(use)
	}
}

// The kernel frees only aligned pages, and those of arm64 have up to 64 KiB. test/kernels runs this test with large pages.
func TestThePagesOfAnEndedProcessAreFreed(t *testing.T) {
	f := memory(t)
	lives, ends := open(t, f), open(t, f)
	ends.Acquire(1<<countBits, 1)
	own := lives.ownOf(ends.process)
	ends.Close()
	if n := lives.untouched(own); n != len(own) || ownAt%(64<<10) != 0 {
		t.Errorf("the counts begin at offset %d, and only the first %d of %d are without pages", ownAt, n, len(own))
	}
}
