package cachedisk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// device is a sparse file with faults.
type device struct {
	*os.File
	fault atomic.Pointer[func() error] // runs before each operation
}

func (d *device) inject(f func() error) { d.fault.Store(&f) }

func (d *device) run() error {
	if f := d.fault.Load(); f != nil {
		return (*f)()
	}
	return nil
}

func (d *device) ReadAt(p []byte, at int64) (int, error) {
	if err := d.run(); err != nil {
		return 0, err
	}
	return d.File.ReadAt(p, at)
}

func (d *device) WriteAt(p []byte, at int64) (int, error) {
	if err := d.run(); err != nil {
		return 0, err
	}
	return d.File.WriteAt(p, at)
}

func (d *device) Sync() error { return nil }

func newDevice(t testing.TB) *device {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	if err := f.Truncate(MinSize); err != nil {
		t.Fatal(err)
	}
	return &device{File: f}
}

// index is what a caller keeps in memory.
type index struct {
	mu       sync.Mutex
	places   map[uint64]uint64
	sequence uint64
	reports  []error
}

func (x *index) open(t testing.TB, f File) *Disk {
	t.Helper()
	d := Open(f, Options{Size: MinSize, Timeout: 5 * time.Second,
		Next: func() uint64 { x.mu.Lock(); defer x.mu.Unlock(); x.sequence++; return x.sequence },
		Replaced: func(hash, place uint64) {
			x.mu.Lock()
			defer x.mu.Unlock()
			if x.places[hash] == place {
				delete(x.places, hash)
			}
		},
		Report: func(err error) { x.mu.Lock(); defer x.mu.Unlock(); x.reports = append(x.reports, err) },
	})
	d.Own(7)
	t.Cleanup(func() { d.Close() })
	return d
}

func newIndex() *index { return &index{places: map[uint64]uint64{}} }

func (x *index) reported() []error {
	x.mu.Lock()
	defer x.mu.Unlock()
	return append([]error(nil), x.reports...)
}

// content is a function of the hash, so that foreign bytes are noticed.
func content(hash uint64, size int) []byte {
	b := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(hash), byte(hash >> 8), byte(hash >> 16)}).Read(b)
	return b
}

func sizeOf(hash uint64) int { return int(hash*7919) % 300_000 }

// put writes records with these hashes in one batch and waits for it. It reports false if the
// device did not take them.
func (x *index) put(t testing.TB, d *Disk, from, to uint64) bool {
	t.Helper()
	b := d.Batch()
	if b == nil {
		return false
	}
	for hash := from; hash < to; hash++ {
		space := b.Add(hash, sizeOf(hash))
		if space == nil {
			t.Fatalf("the batch has no room for record %d", hash)
		}
		copy(space, content(hash, sizeOf(hash)))
	}
	b.Write(always, func(_ int, hash, place uint64) {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.places[hash] = place
	})
	done := make(chan struct{})
	if !d.Queue(func() { close(done) }) {
		t.Fatal("the queue is full")
	}
	select {
	case <-done:
		return true
	case <-time.After(5 * time.Second):
		return false
	}
}

func always() bool { return true }

// get reads a record.
func (x *index) get(d *Disk, hash uint64) ([]byte, error) {
	x.mu.Lock()
	place := x.places[hash]
	x.mu.Unlock()
	type result struct {
		p   []byte
		err error
	}
	done := make(chan result, 1)
	if !d.Read(hash, place, func(p []byte, err error) { done <- result{p, err} }) {
		return nil, errNotRead
	}
	r := <-done
	return r.p, r.err
}

var errNotRead = errors.New("the read did not begin")

func TestRecordsAreReadAgain(t *testing.T) {
	f, x := newDevice(t), newIndex()
	d := x.open(t, f)
	for from := uint64(1); from < 100; from += 11 {
		if !x.put(t, d, from, from+11) {
			t.Fatal("no batch")
		}
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}

	d = x.open(t, f)
	for hash := uint64(1); hash < 100; hash++ {
		if p, err := x.get(d, hash); err != nil || !bytes.Equal(p, content(hash, sizeOf(hash))) {
			t.Errorf("record %d: %d bytes, %v", hash, len(p), err)
		}
	}
	found := map[uint64]uint64{}
	for r, err := range d.Tables() {
		if err != nil {
			t.Fatal(err)
		}
		found[r.Hash] = r.Place
	}
	if len(found) != 99 {
		t.Errorf("the tables have %d records, want 99", len(found))
	}
	for hash, place := range found {
		if x.places[hash] != place {
			t.Errorf("the table has record %d at %d, want %d", hash, place, x.places[hash])
		}
	}
}

func TestOldRecordsAreReplacedInOrder(t *testing.T) {
	testenv.SkipIfShort(t)
	f, x := newDevice(t), newIndex()
	d := x.open(t, f)
	last := uint64(1)
	for written := 0; written < MinSize*3/2; last += 10 {
		if !x.put(t, d, last, last+10) {
			t.Fatal("no batch")
		}
		for hash := last; hash < last+10; hash++ {
			written += sizeOf(hash)
		}
	}
	oldest := last
	for hash := range x.places {
		oldest = min(oldest, hash)
	}
	if n := uint64(len(x.places)); n != last-oldest || n < last/3 || n > last*9/10 {
		t.Errorf("%d of %d records are left, the oldest is %d", n, last-1, oldest)
	}
	for hash := oldest; hash < last; hash += 13 {
		if p, err := x.get(d, hash); err != nil || !bytes.Equal(p, content(hash, sizeOf(hash))) {
			t.Errorf("record %d: %d bytes, %v", hash, len(p), err)
		}
	}
	x.places[1] = uint64(segmentStart(1) / Unit)
	if p, err := x.get(d, 1); !errors.Is(err, ErrDamaged) {
		t.Errorf("a replaced record: %d bytes, %v", len(p), err)
	}
}

func TestDamagedRecordsAreNotReturned(t *testing.T) {
	f, x := newDevice(t), newIndex()
	d := x.open(t, f)
	x.put(t, d, 1, 20)
	random := rand.New(rand.NewPCG(1, 2))
	damaged := 0
	for range 2000 {
		hash := 1 + random.Uint64N(19)
		at := int64(x.places[hash])*Unit + random.Int64N(recordHeader+int64(sizeOf(hash)))
		if random.IntN(2) == 0 {
			at = int64(x.places[hash])*Unit + random.Int64N(recordHeader)
		}
		var old [1]byte
		f.File.ReadAt(old[:], at)
		f.File.WriteAt([]byte{old[0] ^ 1<<random.IntN(8)}, at)
		if _, err := x.get(d, hash); errors.Is(err, ErrDamaged) {
			damaged++
		}
		f.File.WriteAt(old[:], at)
	}
	if damaged != 2000 {
		t.Errorf("%d of 2000 damaged records were refused", damaged)
	}
	if len(x.reported()) != 0 {
		t.Errorf("damaged records take the device out of use: %v", x.reported())
	}
}

func TestAFailingDeviceIsNotUsedUntilItWorks(t *testing.T) {
	f := newDevice(t)
	synctest.Test(t, func(t *testing.T) {
		x := newIndex()
		d := x.open(t, f)
		x.put(t, d, 1, 10)
		f.inject(func() error { return unix.EIO })
		reads := 0
		for !d.Out() && reads < 100 {
			if _, err := x.get(d, 3); !errors.Is(err, unix.EIO) {
				t.Fatalf("read %d: %v", reads, err)
			}
			reads++
		}
		if reads != 5 || len(x.reported()) != 1 || !errors.Is(x.reported()[0], unix.EIO) {
			t.Fatalf("after %d failed reads: %v", reads, x.reported())
		}
		if _, err := x.get(d, 3); !errors.Is(err, errNotRead) || d.Batch() != nil {
			t.Errorf("the device is still used: %v", err)
		}
		time.Sleep(10 * time.Minute)
		if !d.Out() {
			t.Error("a broken device is used again")
		}
		f.inject(func() error { return nil })
		time.Sleep(maxRest)
		synctest.Wait()
		if p, err := x.get(d, 3); err != nil || len(p) != sizeOf(3) || len(x.reported()) != 2 || x.reported()[1] != nil {
			t.Errorf("the device works again: %d bytes, %v, reports %v", len(p), err, x.reported())
		}
		d.Close()
	})
}

func TestAFullDeviceIsOutAtTheFirstWrite(t *testing.T) {
	f, x := newDevice(t), newIndex()
	d := x.open(t, f)
	x.put(t, d, 1, 10)
	f.inject(func() error { return unix.ENOSPC })
	x.put(t, d, 10, 20)
	if !d.Out() || len(x.places) != 9 || d.Count(Dropped) != 10 {
		t.Errorf("out: %v, %d places, %d records dropped", d.Out(), len(x.places), d.Count(Dropped))
	}
}

// A device that hangs costs a reader the timeout, and at most maxReads threads.
func TestAHangingDeviceBlocksNoCaller(t *testing.T) {
	f := newDevice(t)
	synctest.Test(t, func(t *testing.T) {
		x := newIndex()
		d := x.open(t, f)
		x.put(t, d, 1, 10)
		release := make(chan struct{})
		f.inject(func() error { <-release; return nil })
		results := make(chan error, 2*maxReads)
		begun := 0
		for range 2 * maxReads {
			if d.Read(3, x.places[3], func(_ []byte, err error) { results <- err }) {
				begun++
			}
		}
		start := time.Now()
		for range begun {
			if err := <-results; !errors.Is(err, ErrSlow) {
				t.Errorf("a read ends with %v", err)
			}
		}
		if took := time.Since(start); begun != maxReads || took != d.options.Timeout {
			t.Errorf("%d reads began and ended after %v", begun, took)
		}
		if !d.Out() || !errors.Is(x.reported()[0], ErrSlow) {
			t.Errorf("the device is still used: %v", x.reported())
		}
		start = time.Now()
		if !d.Queue(func() { f.run() }) || d.Close() == nil {
			t.Error("Close returns without an error")
		}
		if took := time.Since(start); took > 2*closeWait {
			t.Errorf("Close takes %v", took)
		}
		close(release)
	})
}

func TestAHangingWriteTakesTheDeviceOut(t *testing.T) {
	f := newDevice(t)
	synctest.Test(t, func(t *testing.T) {
		x := newIndex()
		d := x.open(t, f)
		release := make(chan struct{})
		f.inject(func() error { <-release; return nil })
		for range 3 * batches {
			if b := d.Batch(); b != nil {
				b.Add(1, 1000)
				b.Write(always, func(int, uint64, uint64) {})
			}
		}
		if d.Batch() != nil || d.Out() {
			t.Error("a busy device takes more batches, or is out at once")
		}
		time.Sleep(slowWrite + time.Second)
		if !d.Out() {
			t.Error("a device that hangs is still used")
		}
		close(release)
		d.Close()
	})
}

func TestATornTableHasNoRecords(t *testing.T) {
	f, x := newDevice(t), newIndex()
	d := x.open(t, f)
	x.put(t, d, 1, 20)
	d.Close()
	var p [8]byte
	at := tableStart(1) + tableHeader + 5*entrySize
	f.File.ReadAt(p[:], at)
	f.File.WriteAt(binary.LittleEndian.AppendUint64(nil, binary.LittleEndian.Uint64(p[:])+1), at)
	for r, err := range d.Tables() {
		t.Errorf("a damaged table has the record %v, %v", r, err)
	}
}
