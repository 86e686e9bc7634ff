package supervisor

import (
	"context"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/l7/proxy"
)

// A worker set's binary and shared memory may have no path, so after a supervisor restart they can be recovered only
// from the workers' descriptors. The supervisor verifies what each descriptor refers to before it opens the file.

// recoverFiles recovers an adopted set's binary, shared memory and cache disks. Any one worker can supply all of them.
func recoverFiles(ctx context.Context, set *workerSet, current []foundWorker) (err error) {
	for _, found := range current {
		w, h, r := found.worker, found.hello, found.worker.record
		if set.binary == nil {
			set.binary = w.openFile(ctx, control.FDBinary, os.O_RDONLY, r.Program.identifies)
		}
		if set.cache == nil {
			set.cache = w.openFile(ctx, h.Cache, os.O_RDWR, r.isMemory(r.Cache, "lbd-cache"))
		}
		if set.limits == nil {
			set.limits = w.openFile(ctx, h.Limits, os.O_RDWR, r.isMemory(r.Limits, "lbd-limits"))
		}
		if r.DiskErrors != nil {
			set.diskErrors = r.DiskErrors
		}
		if len(set.disks) < len(r.Disks) {
			set.disks = w.openDisks(ctx)
		}
	}
	if set.binary == nil {
		set.binary, err = openBinary("/proc/self/exe")
	}
	return err
}

// openDisks opens the cache disks listed in the worker's record.
func (w *worker) openDisks(ctx context.Context) (disks []proxy.CacheDisk) {
	for i, d := range w.record.Disks {
		if f := w.openFile(ctx, control.FDDisks+i, os.O_RDWR, d.File.identifies); f != nil {
			disks = append(disks, proxy.CacheDisk{File: f, Timeout: d.Timeout})
		}
	}
	return disks
}

// isMemory returns a function that checks whether a file is shared memory created by a supervisor. The function
// compares the file's ID with the recorded ID. Without a record, it checks the file's owner and name.
func (r workerRecord) isMemory(id fileID, name string) func(*os.File) bool {
	if r.PID != 0 {
		return id.identifies
	}
	return func(f *os.File) bool { return int(idOf(f).Owner) == os.Geteuid() && memoryName(name)(f) }
}

// memoryName returns a check that a file was created by memfd_create(2) with this name.
func memoryName(name string) func(*os.File) bool {
	return func(f *os.File) bool {
		link, _ := os.Readlink(ownPath(f))
		return link == "/memfd:"+name+" (deleted)"
	}
}

// openFile reopens the file behind one of the worker's descriptors. The result is nil if the file is unavailable or
// accept(file) returns false.
func (w *worker) openFile(ctx context.Context, fd, flag int, accept func(*os.File) bool) *os.File {
	offered := w.requestDescriptor(ctx, fd)
	if offered == nil {
		return nil
	}
	defer offered.Close()
	if info, err := offered.Stat(); err != nil || !info.Mode().IsRegular() || !accept(offered) {
		return nil
	}
	// Reopen the file with our own flags, because the duplicate has whatever flags the worker chose.
	f, _ := os.OpenFile(ownPath(offered), flag, 0)
	return f
}

// requestDescriptor returns a duplicate of one of the worker's descriptors, or nil if that descriptor is unavailable.
func (w *worker) requestDescriptor(ctx context.Context, fd int) *os.File {
	if fd <= 0 {
		return nil
	}
	fds, _ := w.conn.Quick(ctx, control.OpDescriptor, fd, nil, nil)
	if len(fds) == 1 {
		return os.NewFile(uintptr(fds[0]), "descriptor of a worker")
	}
	control.CloseAll(fds)
	return nil
}

func ownPath(f *os.File) string { return "/proc/self/fd/" + strconv.Itoa(int(f.Fd())) }

// fileID identifies a file, even after the file is unlinked. A later file may reuse the inode, so the ID includes the
// owner and the creation time. The zero value identifies no file.
type fileID struct {
	Device  uint64 `json:"device"`
	Inode   uint64 `json:"inode"`
	Owner   uint32 `json:"owner"`
	Created int64  `json:"created"` // Unix time in ns; 0 if the file system does not store it
}

func (id fileID) identifies(f *os.File) bool { return id != fileID{} && id == idOf(f) }

// idOf returns the ID of an open file. f may be nil.
func idOf(f *os.File) fileID {
	if f == nil {
		return fileID{}
	}
	return idAt(int(f.Fd()), "", unix.AT_EMPTY_PATH)
}

func idOfPath(path string) fileID { return idAt(unix.AT_FDCWD, path, 0) }

func idAt(dir int, path string, flags int) fileID {
	var st unix.Stat_t
	if unix.Fstatat(dir, path, &st, flags) != nil {
		return fileID{}
	}
	id := fileID{Device: st.Dev, Inode: st.Ino, Owner: st.Uid}
	var x unix.Statx_t
	if unix.Statx(dir, path, flags, unix.STATX_BTIME, &x) == nil && x.Mask&unix.STATX_BTIME != 0 {
		id.Created = x.Btime.Sec*1e9 + int64(x.Btime.Nsec)
	}
	return id
}
