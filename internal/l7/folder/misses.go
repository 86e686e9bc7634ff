package folder

import (
	"hash/maphash"
	"path"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A trip to a goroutine costs a miss more than all its other work. So the loop first asks the kernel's cache of names,
// which never waits. That cache knows nothing of a folder's rules, so the loop asks it only about directories in which
// a lookup has just missed under those rules. It follows no link and enters no mount, and in any doubt a lookup decides.

// misses records the directories in which lookups have missed, for one state of a folder and of the node's secrets.
type misses struct {
	root        *resolved
	secrets     *secrets
	isLocal     bool              // a network file system may ask its server even about a cached name
	directories [64]atomic.Uint64 // hashes
}

func (m *misses) slot(name string) (_ *atomic.Uint64, hash uint64) {
	directory, _ := path.Split(name)
	hash = maphash.String(seed, directory)
	return &m.directories[hash%uint64(len(m.directories))], hash
}

// noteMiss runs off the loop, after a lookup has found none of its names.
func (l *lookup) noteMiss(r root) {
	m := l.disk.misses.Load()
	if m == nil || m.root != r.resolved || m.secrets != l.secrets {
		var fs unix.Statfs_t
		isLocal := unix.Statfs(r.path, &fs) == nil && (isOnLocalDisk(&fs) || fs.Type == unix.OVERLAYFS_SUPER_MAGIC)
		m = &misses{root: r.resolved, secrets: l.secrets, isLocal: isLocal}
		l.disk.misses.Store(m)
	}
	for _, c := range l.names {
		slot, hash := m.slot(c.name)
		slot.Store(hash)
	}
}

// sortOutMisses moves the lookups that would find none of their names to the front, and returns their number. It never
// waits for a disk.
func (d *disk) sortOutMisses(all []*lookup) (n int) {
	m := d.misses.Load()
	if m == nil || !m.isLocal || time.Since(m.root.at) >= freshFor || !slices.ContainsFunc(all, m.covers) {
		return 0
	}
	dir, err := openCached(unix.AT_FDCWD, d.folder, 0)
	if err != nil {
		return 0
	}
	defer unix.Close(dir)
	for i, l := range all {
		if m.covers(l) && areCachedAsMissing(dir, l.names) {
			all[n], all[i] = l, all[n]
			n++
		}
	}
	if n > 0 && !m.root.isCachedAt(d.folder) { // a miss proves nothing if a deploy has replaced the folder meanwhile
		return 0
	}
	return n
}

// covers reports whether the loop may ask the kernel about l's names.
func (m *misses) covers(l *lookup) bool {
	for _, c := range l.names {
		if slot, hash := m.slot(c.name); slot.Load() != hash {
			return false
		}
	}
	return m.secrets == l.secrets
}

func areCachedAsMissing(dir int, names []candidate) bool {
	for _, c := range names {
		fd, err := openCached(dir, c.name, unix.RESOLVE_BENEATH|unix.RESOLVE_NO_SYMLINKS|unix.RESOLVE_NO_XDEV)
		if err == nil {
			unix.Close(fd)
		}
		if err != unix.ENOENT {
			return false
		}
	}
	return true
}

// isCachedAt reports whether the kernel's cache shows that the folder's path still leads to r.
func (r *resolved) isCachedAt(folder string) bool {
	dir, err := openCached(unix.AT_FDCWD, folder, 0)
	if err != nil {
		return false
	}
	defer unix.Close(dir)
	var now unix.Statx_t
	err = unix.Statx(dir, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &now)
	was := r.info.Sys().(*syscall.Stat_t)
	return err == nil && now.Ino == was.Ino && unix.Mkdev(now.Dev_major, now.Dev_minor) == was.Dev
}

// openCached returns a descriptor that only names a file. It fails where it would have to wait, and before Linux 5.12.
func openCached(dir int, name string, resolve uint64) (fd int, _ error) {
	const resolveCached = 0x20 // RESOLVE_CACHED
	return unix.Openat2(dir, name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: resolve | resolveCached})
}
