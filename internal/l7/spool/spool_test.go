package spool

import (
	"errors"
	"net/netip"
	"os"
	"slices"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// Package proxy tests bodies with real traffic too.

func newFileIn(t *testing.T, dir string) *File {
	disk, err := os.CreateTemp(dir, "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { disk.Close() })
	f := NewFile(OnDisk(disk))
	f.SetQuota(3000 * blockSize)
	return f
}

func TestGreedyClientsLeaveBlocksForOthers(t *testing.T) {
	f := newFileIn(t, t.TempDir())
	client := netip.MustParseAddr("192.0.2.1")
	if _, err := f.allocate(owner{client: client}, 750); !errors.Is(err, ErrTooLarge) {
		t.Errorf("a body with a quarter of the quota gets %v", err)
	}
	lent := map[int32]bool{}
	for _, want := range []int{1000, 667, 445, 296} {
		before := len(lent)
		for block, err := f.allocate(owner{client: client}, 0); err == nil; block, err = f.allocate(owner{client: client}, 0) {
			lent[block] = true
		}
		if got := len(lent) - before; got != want {
			t.Errorf("%v got %d blocks, want %d", client, got, want)
		}
		client = client.Next()
	}
}

func TestResponsesLeaveHalfOfTheQuotaForUploads(t *testing.T) {
	f, client := newFileIn(t, t.TempDir()), netip.MustParseAddr("192.0.2.1")
	takeAll := func(isResponse bool) (blocks int) {
		client = client.Next()
		for ; ; blocks++ {
			if _, err := f.allocate(owner{client, isResponse}, 0); err != nil {
				return blocks
			}
		}
	}
	first := owner{client.Next(), true}
	for range 50 {
		takeAll(true)
	}
	if responses, upload := f.Used()/blockSize, takeAll(false); responses != 1500 || upload != 500 {
		t.Errorf("of 3000 blocks, responses got %d and an upload %d", responses, upload)
	}
	f.release(first, 0)
	if got := takeAll(true); got != 1 {
		t.Errorf("after one block was released, a response got %d", got)
	}
}

// freeRecorder reports the calls of Free.
type freeRecorder struct {
	Disk
	freed chan [2]int64
}

func (d freeRecorder) Free(offset, length int64) {
	d.freed <- [2]int64{offset / blockSize, length / blockSize}
}

func TestTrimFreesOnlyBlocksThatStayUnused(t *testing.T) {
	d := freeRecorder{freed: make(chan [2]int64)}
	f, client := NewFile(d), netip.Addr{}
	f.SetQuota(1 << 30)
	for range 6 {
		_, _ = f.allocate(owner{client: client}, 0)
	}
	for _, block := range []int32{1, 0, 3, 4} {
		f.release(owner{client: client}, block)
	}
	f.Trim()
	_, _ = f.allocate(owner{client: client}, 0) // takes block 4 again
	f.Trim()
	if block, _ := f.allocate(owner{client: client}, 0); block != 6 {
		t.Errorf("block %d was lent while blocks are being freed", block)
	}
	for _, want := range [][2]int64{{0, 2}, {3, 1}} {
		if got := <-d.freed; got != want {
			t.Errorf("freed %v, want %v", got, want)
		}
	}
}

func TestTheFileLeavesRoomOnItsDisk(t *testing.T) {
	testenv.Need(t, testenv.Mounts)
	dir := t.TempDir()
	if err := unix.Mount("none", dir, "tmpfs", 0, "size=129m"); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }()
	f := newFileIn(t, dir)
	const room = 1 << 20 / blockSize
	write := func(block int32) error { return f.write([]chunk{{make([]byte, blockSize), block}}) }
	for block := range int32(room) {
		if err := write(block); err != nil {
			t.Fatal(err)
		}
	}
	if err := write(room); !errors.Is(err, ErrDiskFull) {
		t.Errorf("a write into the reserve gives %v", err)
	}
	f.punch([]int32{0})
	if err := write(room); err != nil {
		t.Errorf("after a block was freed: %v", err)
	}
}

func TestOneTrimRunsAtATimeAndItsHolesAreUsedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := freeRecorder{freed: make(chan [2]int64)}
		f := NewFile(d)
		f.SetQuota(1 << 30)
		takeThree := func() (blocks []int32) {
			for range 3 {
				block, _ := f.allocate(owner{}, 0)
				blocks = append(blocks, block)
			}
			return blocks
		}
		for _, block := range takeThree() {
			f.release(owner{}, block)
			f.Trim()
			f.Trim() // the first of these hangs
		}
		for _, want := range [][2]int64{{0, 1}, {1, 2}} {
			if got := <-d.freed; got != want {
				t.Fatalf("freed %v, want %v", got, want)
			}
			synctest.Wait()
			f.Trim()
		}
		if got := takeThree(); !slices.Equal(got, []int32{1, 2, 0}) {
			t.Errorf("the blocks %v were lent, want the holes", got)
		}
	})
}
