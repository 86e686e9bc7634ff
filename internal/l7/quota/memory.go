// Package quota makes a limit count for all worker processes of a node, because the requests of one client may reach
// any of them. It counts a rate or a number of concurrent uses, for each key:
//
//	if permit, ok := table.Acquire(key, 100); ok {
//		defer table.Release(permit)
//	}
//
// The counts are in one memory file that each worker maps. The data path takes no locks, because a
// worker may be killed at any point: one atomic operation changes an entry. Start at Table.Take and
// Table.Acquire. All methods may be called concurrently.
package quota

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// These constants define the layout of the shared memory. Pages are allocated only once they are used. After any change
// here, give the constant "layout" a new value.
const (
	layout = 0x6c62_7175_6f74_0004

	ways         = 8       // number of entries in which a key can be stored
	rateCount    = 1 << 18 // 4 MiB
	useCount     = 1 << 19 // 4 MiB
	counterCount = 1 << 15 // 2 MiB
	visitCount   = 1 << 18 // 1 MiB
	maxProcesses = 64      // each process takes 2 MiB

	processesAt = 4 << 10
	ratesAt     = 64 << 10 // aligns ownAt to the largest pages, because Table.bury frees them
	usesAt      = ratesAt + rateCount*16
	countersAt  = usesAt + useCount*8
	visitsAt    = countersAt + counterCount*64
	ownAt       = visitsAt + visitCount*4
	size        = ownAt + maxProcesses*useCount*4
)

// header is at the beginning of the memory.
type header struct {
	layout atomic.Uint64 // 0 until the process that holds lockFormat has written the seed
	seed   [16]byte
}

// lockFormat is the file offset of the lock for writing the header. It follows the per-process locks.
const lockFormat = maxProcesses

// Table is one process's view of the shared memory.
type Table struct {
	file      *os.File
	header    *header
	processes []atomic.Uint32 // one flag per process: 1 if the process may have non-zero counts in Table.owns
	rates     []rate
	uses      []atomic.Uint64
	counters  []counter
	visits    []atomic.Uint32
	owns      []atomic.Uint32 // how much each process contributes to each count in Table.uses
	own       []atomic.Uint32 // this process's part of Table.owns
	process   int             // index in processes; -1 before join

	started time.Time     // reference point on Go's monotonic clock
	clock   time.Duration // the same moment as Table.started, on CLOCK_MONOTONIC, which all processes share
}

// Create returns a new shared memory file.
func Create() (*os.File, error) {
	fd, err := unix.MemfdCreate("lbd-limits", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, fmt.Errorf("create the memory of limits: %w", err)
	}
	f := os.NewFile(uintptr(fd), "lbd-limits")
	err = f.Truncate(size)
	if err == nil { // seal the size, so that nobody can truncate memory that others have mapped
		_, err = unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_GROW|unix.F_SEAL_SHRINK|unix.F_SEAL_SEAL)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("create the memory of limits: %w", err)
	}
	return f, nil
}

// Fits reports whether Open would accept the shared memory file f.
func Fits(f *os.File) bool {
	var have [8]byte
	info, err := f.Stat()
	if err != nil || info.Size() != size {
		return false
	}
	_, err = f.ReadAt(have[:], 0)
	found := binary.NativeEndian.Uint64(have[:])
	return err == nil && (found == 0 || found == layout)
}

// Open maps a shared memory file made by Create. It reopens f to get its own locks, because locks belong to an open
// file description.
func Open(f *os.File) (*Table, error) {
	own, err := os.OpenFile("/proc/self/fd/"+strconv.Itoa(int(f.Fd())), os.O_RDWR, 0)
	if err != nil {
		return nil, fmt.Errorf("open the memory of limits: %w", err)
	}
	t := &Table{file: own}
	if err := t.attach(); err != nil {
		t.Close()
		return nil, fmt.Errorf("open the memory of limits: %w", err)
	}
	return t, nil
}

func (t *Table) attach() error {
	info, err := t.file.Stat()
	if err != nil {
		return err
	}
	if info.Size() != size {
		return fmt.Errorf("%w: it has %d bytes, not %d", errors.ErrUnsupported, info.Size(), int64(size))
	}
	base, err := unix.MmapPtr(int(t.file.Fd()), 0, nil, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return err
	}
	t.header, t.owns = (*header)(base), unsafe.Slice((*atomic.Uint32)(unsafe.Add(base, ownAt)), maxProcesses*useCount)
	t.processes = unsafe.Slice((*atomic.Uint32)(unsafe.Add(base, processesAt)), maxProcesses)
	t.rates = unsafe.Slice((*rate)(unsafe.Add(base, ratesAt)), rateCount)
	t.uses = unsafe.Slice((*atomic.Uint64)(unsafe.Add(base, usesAt)), useCount)
	t.counters = unsafe.Slice((*counter)(unsafe.Add(base, countersAt)), counterCount)
	t.visits = unsafe.Slice((*atomic.Uint32)(unsafe.Add(base, visitsAt)), visitCount)
	if err := t.readClock(); err != nil {
		return err
	}
	if err := t.format(); err != nil {
		return err
	}
	return t.join()
}

// readClock records the same instant on Go's clock and on the kernel's monotonic clock. The process may be preempted
// between the two readings, so it tries several times and keeps the pair that was read closest together.
func (t *Table) readClock() error {
	shortest := time.Duration(-1)
	for range 5 {
		var before, after unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &before); err != nil {
			return err
		}
		now := time.Now()
		if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &after); err != nil {
			return err
		}
		if took := time.Duration(after.Nano() - before.Nano()); shortest < 0 || took < shortest {
			shortest = took
			t.started, t.clock = now, time.Duration(before.Nano())
		}
	}
	return nil
}

// formatTries is how often Table.format tries, 1 ms apart, while another process is writing the header.
const formatTries = 1000

// format writes the header if the memory is new, and otherwise checks its layout.
func (t *Table) format() error {
	for range formatTries {
		switch have := t.header.layout.Load(); {
		case have == layout:
			return nil
		case have != 0:
			return fmt.Errorf("%w: layout %#x, not %#x", errors.ErrUnsupported, have, uint64(layout))
		case !t.lock(lockFormat):
			time.Sleep(time.Millisecond)
			continue
		}
		if t.header.layout.Load() == 0 {
			rand.Read(t.header.seed[:]) // it never returns an error
			t.header.layout.Store(layout)
		}
		t.unlock(lockFormat)
	}
	return errors.New("another process has not finished writing the header")
}

// lock locks one byte of the file, at the given offset. It returns false if another process holds that lock. The kernel
// releases the lock when the process exits, even after a crash.
func (t *Table) lock(at int) bool { return t.setLock(at, unix.F_WRLCK) == nil }

func (t *Table) unlock(at int) { _ = t.setLock(at, unix.F_UNLCK) }

// setLock sets or clears a file lock. It may race with Close, so it uses Control to keep the descriptor open.
func (t *Table) setLock(at int, kind int16) error {
	raw, err := t.file.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) {
		err = unix.FcntlFlock(fd, unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: int64(at), Len: 1})
	})
	return errors.Join(closed, err)
}

// join claims a free entry in t.processes. First it releases whatever killed processes had acquired.
func (t *Table) join() error {
	t.process = -1
	t.Collect()
	for i := range t.processes {
		if t.processes[i].Load() != 0 || !t.lock(i) {
			continue
		}
		// Since the call to Collect above, another process may have taken this entry and died. Release what it held.
		t.bury(i)
		t.process, t.own = i, t.ownOf(i)
		t.processes[i].Store(1)
		return nil
	}
	return fmt.Errorf("all %d process entries are in use", maxProcesses)
}

// Collect releases whatever killed processes had acquired. If no process was killed, it costs one system call for each
// live process.
func (t *Table) Collect() {
	for i := range t.processes {
		if i != t.process && t.processes[i].Load() != 0 && t.lock(i) {
			t.bury(i)
			t.unlock(i)
		}
	}
}

// bury releases whatever a stopped process had acquired. The caller must hold that process's file lock.
func (t *Table) bury(process int) {
	if t.processes[process].Load() == 0 {
		return
	}
	own := t.ownOf(process)
	for i := t.untouched(own); i < len(own); i++ {
		for ; own[i].Load() > 0; own[i].Add(^uint32(0)) {
			t.decrement(i)
		}
	}
	t.processes[process].Store(0)
	// Reading the counts has allocated their pages, so free them again.
	_ = unix.Madvise(unsafe.Slice((*byte)(unsafe.Pointer(&own[0])), useCount*4), unix.MADV_REMOVE)
}

func (t *Table) ownOf(process int) []atomic.Uint32 {
	return t.owns[process*useCount : (process+1)*useCount]
}

// Seed returns the secret seed for hashing table keys. It is the same in all processes, and unpredictable, so that
// clients cannot select keys that share an entry.
func (t *Table) Seed() [16]byte { return t.header.seed }

// untouched returns how many elements at the start of the slice the caller can skip, because their memory pages were
// never written. For most processes that is the whole slice. Reading those pages would make the kernel allocate them,
// which takes 5 ms.
func (t *Table) untouched(counts []atomic.Uint32) int {
	start := int64(uintptr(unsafe.Pointer(&counts[0])) - uintptr(unsafe.Pointer(t.header)))
	data, err := t.file.Seek(start, unix.SEEK_DATA)
	switch {
	case errors.Is(err, unix.ENXIO):
		return len(counts)
	case err != nil:
		return 0
	}
	return min(len(counts), int(data-start)/4)
}

// Close releases everything that this process has acquired. The memory stays mapped until the process ends, because a
// filter that runs off the event loops may still use it.
func (t *Table) Close() {
	if t.own != nil {
		t.bury(t.process)
		t.unlock(t.process) // closing is not enough, because the mapping keeps the file open and locked
	}
	t.file.Close()
}
