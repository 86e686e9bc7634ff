package folder

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/httpcache"
)

// A file itself is never passed to sendfile. The loop could wait for the disk. And sockets would refer to the file's
// pages, on this host even after the acknowledgement, so a late overwrite would reach the client in a complete response.
//
// Instead, a busy large file gets a snapshot: a copy in a memory file that never changes. Downloads keep the original
// open, so a snapshot can be evicted at any time, and slow clients hold none.

const (
	snapshotAfter = 4 // downloads; their copying has cost about as much as a snapshot does
	hugePage      = 2 << 20
)

// considerSnapshot starts to take a snapshot if the file has earned one. The request does not wait for it.
func (l *lookup) considerSnapshot() {
	m, f := &l.disk.service.memory, l.file
	copied := f.copied.Load()
	isSuitable := l.coding == plain && f.size() > maxKept && f.snapshot.Load() == nil
	isDue := copied/snapshotAfter >= f.size()
	if !isSuitable || !isDue || !f.copied.CompareAndSwap(copied, 0) {
		return
	}
	cost := (f.size() + hugePage - 1) &^ (hugePage - 1)
	if cost > m.budget()/2 || !m.grow(f, cost) {
		return
	}
	fd, err := unix.FcntlInt(l.source.Fd(), unix.F_DUPFD_CLOEXEC, 0) // the download may end first
	if err != nil {
		m.grow(f, -cost)
		return
	}
	s := &source{File: os.NewFile(uintptr(fd), f.name), version: l.source.version}
	f.users.Add(1)
	l.disk.submit(func() {
		defer f.users.Add(-1)
		defer s.Close()
		if !m.takeSnapshot(f, s, cost) { // downloads go on copying
			m.grow(f, -cost)
		}
	})
}

// takeSnapshot reports whether it has given f a snapshot.
func (m *memory) takeSnapshot(f *file, s *source, length int64) bool {
	fd, err := unix.MemfdCreate("lbd-snapshot", unix.MFD_CLOEXEC)
	if err != nil {
		return false
	}
	snapshot := os.NewFile(uintptr(fd), f.name)
	whole := &checksum{ranges: []httpcache.ByteRange{{Length: s.size}}}
	if err = s.copyTo(fd, length, whole); err == nil {
		f.sums[plain].Store(whole) // downloads cannot sum what they send from the snapshot
	}
	m.mu.Lock()
	isKept := err == nil && m.files[f.key] == f && f.snapshot.CompareAndSwap(nil, snapshot)
	m.mu.Unlock()
	if !isKept {
		snapshot.Close()
	}
	return isKept
}

// copyTo fills a memory file, whose length is a multiple of hugePage, and adds the bytes to sum. Huge pages make sendfile
// cheaper, and the kernel grants them only to an aligned mapping.
func (s *source) copyTo(fd int, length int64, sum *checksum) error {
	if err := unix.Ftruncate(fd, length); err != nil {
		return err
	}
	area, err := unix.Mmap(-1, 0, int(length)+hugePage, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Munmap(area) }()
	p := area[-uintptr(unsafe.Pointer(&area[0]))%hugePage:][:length]
	_, err = unix.MmapPtr(fd, 0, unsafe.Pointer(&p[0]), uintptr(length), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_FIXED)
	if err != nil {
		return err
	}
	for at := int64(0); at < length; at += hugePage { // the kernel collapses no empty range
		if _, err := unix.Pwrite(fd, []byte{0}, at); err != nil {
			return err
		}
	}
	_ = unix.Madvise(p, unix.MADV_COLLAPSE) // needs Linux 6.1; small pages work too
	err = s.read(p[:s.size], 0)
	sum.add(p[:s.size])
	return err
}

func (d *download) canSendFile(n int) bool {
	return d.source != nil && d.coding == plain && d.x.CanSendFile(n)
}

// sendSnapshot sends the next bytes with sendfile if it can, and returns their number. It leaves the end of a range to
// source.read, because earlier bytes may have come from the file itself.
func (d *download) sendSnapshot() int {
	p := &d.parts[d.next]
	n := int(min(p.Length-minPiece, maxPiece))
	if p.text != nil || n <= 0 || !d.canSendFile(n) {
		return 0
	}
	raw, err := d.file.snapshot.Load().SyscallConn()
	if err != nil { // there is no snapshot
		return 0
	}
	sent := 0
	_ = raw.Control(func(fd uintptr) { sent = d.x.SendFile(int(fd), p.Offset, n) }) // fails after an eviction
	p.Offset += int64(sent)
	p.Length -= int64(sent)
	return sent
}
