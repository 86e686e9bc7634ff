package spool

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
)

const readTimeout = time.Second

var errBroken = errors.New("broken")

// fakeDisk keeps its blocks in memory. The test changes its settings only while all goroutines wait.
type fakeDisk struct {
	hang             chan struct{} // unless it is nil, calls wait until it is closed
	err              error
	isFull, isCached bool

	mu     sync.Mutex
	calls  int
	blocks map[int64][]byte
}

func (d *fakeDisk) call(f func()) (int, error) {
	d.mu.Lock()
	d.calls++
	d.mu.Unlock()
	if d.hang != nil {
		<-d.hang
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
	return blockSize, d.err
}

func (d *fakeDisk) WriteAt(p []byte, at int64) (int, error) {
	return d.call(func() { d.blocks[at] = bytes.Clone(p) })
}

func (d *fakeDisk) ReadAt(p []byte, at int64) (int, error) {
	return d.call(func() { copy(p, d.blocks[at]) })
}

func (d *fakeDisk) ReadCached(p []byte, at int64) int {
	if !d.isCached {
		return 0
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return copy(p, d.blocks[at-at%blockSize][at%blockSize:])
}

func (d *fakeDisk) HasRoom() bool     { return !d.isFull }
func (d *fakeDisk) Free(int64, int64) {}

// world is a file with a simulated loop and disk.
type world struct {
	*testing.T
	loop   *loop.Loop
	disk   fakeDisk
	file   *File
	random io.Reader
	bodies []*testBody
}

// simulate runs a test, and then checks that closed bodies leave nothing behind.
func simulate(t *testing.T, test func(*world)) {
	l, err := loop.New()
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, loop: l, disk: fakeDisk{blocks: map[int64][]byte{}}, random: rand.NewChaCha8([32]byte{})}
		w.file = NewFile(&w.disk)
		w.file.SetQuota(1 << 30)
		test(w)
		for _, b := range w.bodies {
			b.Close()
		}
		w.pass(2 * WriteTimeout)
		if f := w.file; f.Used() != 0 || len(f.byClient) != 0 || len(f.spare) != int(f.end) || f.overdue.Load() != 0 {
			t.Errorf("the file is left as %+v", f)
		}
	})
}

// pass moves the clock, and then lets the disk and the loop take a few turns.
func (w *world) pass(d time.Duration) {
	now := w.loop.Now() + d
	for range 4 {
		synctest.Wait()
		w.loop.Simulate(now)
	}
	synctest.Wait()
}

// hang stops the disk until resume is called.
func (w *world) hang() (resume func()) {
	w.disk.hang = make(chan struct{})
	return func() {
		close(w.disk.hang)
		w.pass(0)
	}
}

func (w *world) expect(what string, got, want any) {
	w.Helper()
	if got != want {
		w.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// testBody is a body together with its user.
type testBody struct {
	*Body
	w         *world
	written   []byte
	continues int
	lost      error
}

func (w *world) newBody(size int, o Options) *testBody {
	b := &testBody{w: w}
	o.Loop, o.User, o.ReadTimeout = w.loop, b, readTimeout
	b.Body = w.file.NewBody(o)
	w.bodies = append(w.bodies, b)
	b.add(size)
	return b
}

func (b *testBody) Continue() {
	b.w.expect("Continue after Close", b.closed, false)
	b.continues++
}

func (b *testBody) Lost(err error) {
	b.w.expect("Lost after Close", b.closed, false)
	b.lost = err
	b.Close()
}

func (b *testBody) add(size int) {
	p := make([]byte, size)
	_, _ = b.w.random.Read(p)
	b.written = append(b.written, p...)
	b.Write(p)
	b.w.pass(0)
}

// read checks the bytes of one Read, and returns their number.
func (b *testBody) read(size int) int {
	b.w.Helper()
	p, rest := make([]byte, size), b.written[b.Size()-b.Unread():]
	n := b.Read(p)
	b.w.expect("the bytes are right", bytes.HasPrefix(rest, p[:n]), true)
	b.w.pass(0)
	return n
}

func (b *testBody) readAll() {
	b.w.Helper()
	for b.Unread() > 0 {
		if before := b.continues; b.read(blockSize-1) == 0 && b.continues == before {
			b.w.Fatal("the reader gets neither bytes nor a call")
		}
	}
}

func (b *testBody) expectBlocks(inMemory, onDisk int, refusal error) {
	b.w.Helper()
	held := 0
	for _, c := range b.chunks {
		held += cap(c.data) / blockSize
	}
	if used := int(b.file.Used() / blockSize); held != inMemory || used != onDisk || !errors.Is(b.Refusal(), refusal) {
		b.w.Errorf("%d blocks in memory, %d on the disk, refusal %v; want %d, %d, %v", held, used, b.Refusal(), inMemory, onDisk, refusal)
	}
}

func TestCompleteChunksMoveToTheDiskUntilTheyAreRead(t *testing.T) {
	for isCached, calls := range map[bool]int{true: minWrite, false: 2 * minWrite} {
		simulate(t, func(w *world) {
			w.disk.isCached = isCached
			b := w.newBody(minWrite*blockSize-1, Options{})
			b.expectBlocks(minWrite, 0, nil)
			b.add(2)
			b.expectBlocks(1, minWrite, nil)
			w.expect("calls of Continue", b.continues, 1)
			b.readAll()
			w.pass(2 * WriteTimeout)
			b.expectBlocks(1, 0, nil)
			w.expect("calls that may block", w.disk.calls, calls)
		})
	}
}

func TestARewoundBodyIsReadAgainWithoutStayingInMemory(t *testing.T) {
	simulate(t, func(w *world) {
		b := w.newBody(2*blockSize, Options{Rewinds: true})
		b.add(blockSize)
		for range 2 {
			b.readAll()
			b.expectBlocks(1, 2, nil)
			b.Rewind()
		}
	})
}

func TestABodyWithoutADiskIsFullBeyondItsMemory(t *testing.T) {
	simulate(t, func(w *world) {
		w.file = NewFile(OnDisk(nil))
		b := w.newBody(MaxMemory, Options{})
		w.expect("full at the limit", b.IsFull(), false)
		b.add(1)
		w.expect("full beyond it", b.IsFull(), true)
		w.expect("refusal", b.Refusal(), ErrNoDisk)
		b.read(blockSize)
		w.expect("full after a read", b.IsFull(), false)
	})
}

func TestReadingMakesRoomInABodysShare(t *testing.T) {
	simulate(t, func(w *world) {
		w.disk.isCached = true
		w.file.SetQuota(3 * bodyShare * blockSize)
		b := w.newBody(5*blockSize, Options{})
		b.expectBlocks(2, 3, ErrTooLarge)
		b.read(2 * blockSize)
		b.expectBlocks(0, 3, nil)
		b.readAll()
	})
}

func TestAFailedWriteLosesNothingAndIsNotRepeated(t *testing.T) {
	for isFull, want := range map[bool]error{true: ErrDiskFull, false: errBroken} {
		simulate(t, func(w *world) {
			w.disk.isFull, w.disk.err = isFull, errBroken
			b := w.newBody(2*blockSize, Options{})
			w.disk.isFull, w.disk.err = false, nil
			b.add(blockSize)
			b.expectBlocks(3, 0, want)
			b.readAll()
		})
	}
}

func TestBodiesDoWithoutTheDiskWhileAWriteHangs(t *testing.T) {
	simulate(t, func(w *world) {
		resume := w.hang()
		first := w.newBody(2*blockSize, Options{})
		w.pass(WriteTimeout - 1)
		first.expectBlocks(2, 2, nil)
		w.pass(loop.Tick)
		first.expectBlocks(2, 2, ErrHangs)
		w.expect("calls of Continue", first.continues, 1)
		second := w.newBody(2*blockSize, Options{})
		second.expectBlocks(2, 2, ErrHangs)
		resume()
		second.add(1)
		second.expectBlocks(1, 4, nil)
	})
}

func TestAReaderMayOvertakeAWrite(t *testing.T) {
	for blocks := range 4 {
		simulate(t, func(w *world) {
			resume := w.hang()
			b := w.newBody(2*blockSize, Options{})
			b.add(blockSize)
			w.expect("bytes from memory", b.read(blocks*blockSize), blocks*blockSize)
			b.add(3 * blockSize) // would get the memory of the write, if that were freed too early
			b.expectBlocks(6-blocks, 2, nil)
			resume()
			b.expectBlocks(0, 6-blocks, nil)
			b.readAll()
		})
	}
}

func TestWritesAreBoundedAndKeepTheBlocksOfClosedBodies(t *testing.T) {
	simulate(t, func(w *world) {
		defer w.hang()()
		for range maxWrites + 1 {
			w.newBody(2*blockSize, Options{}).Close()
		}
		w.pass(2 * WriteTimeout)
		w.expect("writes", w.disk.calls, maxWrites)
		w.expect("bytes on the disk", int(w.file.Used()), (maxWrites+1)*2*blockSize)
	})
}

func TestHangingReadsAreBoundedAndLoseTheirBodies(t *testing.T) {
	simulate(t, func(w *world) {
		for range maxReads + 1 {
			w.newBody(2*blockSize, Options{})
		}
		w.disk.calls = 0
		resume := w.hang()
		for _, b := range w.bodies {
			b.read(1)
		}
		w.pass(readTimeout + loop.Tick)
		for _, b := range w.bodies {
			w.expect("loss", b.lost, ErrHangs)
		}
		resume()
		w.expect("reads", w.disk.calls, maxReads)
	})
}

func TestAFailedReadLosesTheBody(t *testing.T) {
	simulate(t, func(w *world) {
		b := w.newBody(2*blockSize, Options{})
		w.disk.err = errBroken
		b.read(1)
		w.expect("cause", errors.Unwrap(b.lost), errBroken)
	})
}

func TestYieldContinuesAnOpenBodyOnceInATurn(t *testing.T) {
	simulate(t, func(w *world) {
		b := w.newBody(0, Options{})
		for turn := range 2 {
			b.Yield()
			b.Yield()
			w.pass(0)
			w.expect("calls of Continue", b.continues, turn+1)
		}
		b.Yield()
		b.Close()
	})
}

func TestANilBodyIsEmpty(t *testing.T) {
	var b *Body
	defer b.Close()
	if b.Unread() != 0 || b.Memory() != 0 {
		t.Error("it holds bytes")
	}
}
