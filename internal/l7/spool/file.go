// Package spool holds the bodies of requests and responses while one side is slower than the other.
//
// A Body keeps a little in memory, and the rest in the blocks of a File. All bodies of a worker share one unlinked
// file. So a body needs no descriptor, the worker needs no right to create files, and a crash leaves nothing behind.
// An event loop never waits for the disk, and bytes leave the memory only once the disk has taken them.
package spool

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const (
	blockSize = 64 << 10

	// bodyShare limits one body to a quarter of the quota.
	bodyShare = 4
	// A call that waits for the disk occupies a thread. Reads have their own, so that hanging writes do not stop them.
	maxWrites, maxReads = 4, 8
	// The file leaves a tenth of its file system free for lbd's own state, within these bounds.
	minFree, maxFree = 128 << 20, 1 << 30
)

// These errors say why a body cannot move more bytes to the disk.
var (
	ErrQuota    = errors.New("the client has used up its share of limits.buffer")
	ErrTooLarge = errors.New("the body is larger than a quarter of the worker's part of limits.buffer")
	ErrNoDisk   = errors.New("the worker has no file in node.data_dir")
	ErrDiskFull = errors.New("the disk of node.data_dir is nearly full")
	ErrHangs    = errors.New("the disk of node.data_dir does not respond")
)

// Disk is the storage of a File. Only ReadCached is called on an event loop; the other methods may block.
type Disk interface {
	io.ReaderAt
	io.WriterAt
	// ReadCached reads as many bytes as it can without waiting, which may be none.
	ReadCached(p []byte, offset int64) int
	// HasRoom reports whether the storage may grow.
	HasRoom() bool
	// Free gives a range back to the file system.
	Free(offset, length int64)
}

// OnDisk returns a Disk for an empty file that is open for reading and writing. It returns nil if f is nil.
func OnDisk(f *os.File) Disk {
	if f == nil {
		return nil
	}
	return osDisk{f, int(f.Fd())}
}

type osDisk struct {
	*os.File
	fd int
}

func (d osDisk) ReadCached(p []byte, offset int64) int {
	n, _ := unix.Preadv2(d.fd, [][]byte{p}, offset, unix.RWF_NOWAIT) // ReadAt will report an error that matters
	return max(0, n)
}

func (d osDisk) HasRoom() bool {
	var fs unix.Statfs_t
	if unix.Fstatfs(d.fd, &fs) != nil {
		return false
	}
	size, free := int64(fs.Blocks)*fs.Bsize, int64(fs.Bavail)*fs.Bsize
	return free > min(max(size/10, minFree), maxFree)
}

func (d osDisk) Free(offset, length int64) {
	// If the file system has no holes, the space stays with the file, and later bodies use it again.
	_ = unix.Fallocate(d.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length)
}

// File divides a Disk into blocks, and lends them to bodies. Its methods may be called concurrently.
type File struct {
	disk          Disk
	writes, reads chan struct{} // hold one element for each running call
	overdue       atomic.Int64  // writes that have been running for longer than WriteTimeout
	quota         atomic.Int64  // in blocks

	mu        sync.Mutex // guards the fields below
	used      int64
	responses int64 // the part of used that holds responses
	byClient  map[netip.Addr]int64
	end       int32   // the first block that was never used
	spare     []int32 // a stack of unused blocks that still occupy the disk, which makes them cheap to write
	idle      int     // this many blocks at the bottom of spare have been unused since the last Trim
	holes     []int32
	trims     bool
}

// NewFile returns a file with a quota of 0. If d is nil, bodies can only use their memory.
func NewFile(d Disk) *File {
	return &File{disk: d, writes: make(chan struct{}, maxWrites), reads: make(chan struct{}, maxReads), byClient: map[netip.Addr]int64{}}
}

// SetQuota sets how many bytes all bodies together may hold on the disk.
func (f *File) SetQuota(bytes int64) { f.quota.Store(bytes / blockSize) }

// Used returns how many bytes bodies hold on the disk.
func (f *File) Used() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.used * blockSize
}

// owner says against which shares of the quota a block counts.
type owner struct {
	client     netip.Addr
	isResponse bool
}

// allocate returns a block for a body that has `held` blocks already. A client gets one while it holds less than half
// of what is still free (Choudhury and Hahne, "Dynamic queue length thresholds"). So one client can take a third of
// the quota, and even many of them leave some for the next.
//
// Responses divide half of the quota in a similar way. The rest is for uploads, because a response can always be
// streamed, and an upload without a length cannot.
func (f *File) allocate(by owner, held int64) (block int32, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch quota := f.quota.Load(); {
	case f.disk == nil:
		return 0, ErrNoDisk
	case f.overdue.Load() > 0:
		return 0, ErrHangs
	case held >= quota/bodyShare:
		return 0, ErrTooLarge
	case 2*f.byClient[by.client] >= quota-f.used, by.isResponse && f.byClient[by.client] >= quota/2-f.responses:
		return 0, ErrQuota
	case len(f.spare) > 0:
		block = pop(&f.spare)
		f.idle = min(f.idle, len(f.spare))
	case len(f.holes) > 0:
		block = pop(&f.holes)
	default:
		block = f.end
		f.end++
	}
	f.count(by, 1)
	return block, nil
}

func pop(stack *[]int32) int32 {
	last := len(*stack) - 1
	top := (*stack)[last]
	*stack = (*stack)[:last]
	return top
}

// release takes a block back. No write to it may be in progress.
func (f *File) release(by owner, block int32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.spare = append(f.spare, block)
	f.count(by, -1)
}

func (f *File) count(by owner, blocks int64) {
	f.used += blocks
	if by.isResponse {
		f.responses += blocks
	}
	f.byClient[by.client] += blocks
	if f.byClient[by.client] == 0 {
		delete(f.byClient, by.client)
	}
}

// Trim frees the disk space of the blocks that have been unused since the previous call. It does not wait for the disk.
func (f *File) Trim() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.idle > 0 && !f.trims {
		f.trims = true
		go f.punch(slices.Clone(f.spare[:f.idle])) // nobody waits for it, because the disk may hang
		f.spare = slices.Delete(f.spare, 0, f.idle)
	}
	f.idle = len(f.spare)
}

func (f *File) punch(blocks []int32) {
	slices.Sort(blocks)
	for rest := blocks; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n] == rest[0]+int32(n) {
			n++
		}
		f.disk.Free(offsetOf(rest[0]), int64(n)*blockSize)
		rest = rest[n:]
	}
	slices.Reverse(blocks) // so that the next body gets them in ascending order
	f.mu.Lock()
	defer f.mu.Unlock()
	f.holes, f.trims = append(f.holes, blocks...), false
}

func offsetOf(block int32) int64 { return int64(block) * blockSize }

// write stores chunks in their blocks. It may block.
func (f *File) write(chunks []chunk) error {
	f.writes <- struct{}{}
	defer func() { <-f.writes }()
	if !f.disk.HasRoom() {
		return ErrDiskFull
	}
	for _, c := range chunks {
		if _, err := f.disk.WriteAt(c.data, offsetOf(c.block)); err != nil {
			return fmt.Errorf("the disk of node.data_dir fails: %w", err)
		}
	}
	return nil
}

// read returns the bytes of a block. It may block, but gives up its place in the queue when cancelled is closed.
func (f *File) read(block int32, cancelled <-chan struct{}) ([]byte, error) {
	select {
	case f.reads <- struct{}{}:
		defer func() { <-f.reads }()
	case <-cancelled:
		return nil, os.ErrClosed
	}
	p := newMemory()[:blockSize]
	if _, err := f.disk.ReadAt(p, offsetOf(block)); err != nil {
		return nil, fmt.Errorf("the disk of node.data_dir fails: %w", err)
	}
	return p, nil
}
