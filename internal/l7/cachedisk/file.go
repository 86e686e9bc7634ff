package cachedisk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Preallocate opens the file for a Disk and reserves its space, so that a full file system is noticed now and not at a
// later write. If that fails, Preallocate removes the file if it was new, and otherwise restores its previous size.
func Preallocate(path string, size int64) (*os.File, error) {
	if size < MinSize {
		return nil, fmt.Errorf("%s: %d bytes are less than the minimum of %d", path, size, int64(MinSize))
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NONBLOCK, 0o600)
	if err != nil {
		return nil, err
	}
	if err := allocate(f, size); err != nil {
		f.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return f, nil
}

func allocate(f *os.File, size int64) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return errors.New("the cache needs a regular file, not a device")
	}
	if err := refuseForeign(f, info.Size()); err != nil {
		return err
	}
	old := min(info.Size(), size)
	if err := f.Truncate(old); err != nil {
		return err
	}
	err = unix.Fallocate(int(f.Fd()), 0, 0, size)
	if errors.Is(err, unix.EOPNOTSUPP) {
		// Some file systems, such as ZFS, cannot reserve space. There, a lack of space is noticed only at a later
		// write.
		return f.Truncate(size)
	}
	if err == nil {
		return nil
	}
	if old == 0 {
		_ = os.Remove(f.Name())
	}
	_ = f.Truncate(old) // gives back what was allocated
	if errors.Is(err, unix.ENOSPC) {
		var fs unix.Statfs_t
		_ = unix.Fstatfs(int(f.Fd()), &fs)
		return fmt.Errorf("the file system has no room for %d MiB, only for %d MiB: %w", size>>20, (old+int64(fs.Bavail)*fs.Bsize)>>20, err)
	}
	return fmt.Errorf("reserve %d MiB: %w", size>>20, err)
}

// Magic begins the header of the file. Preallocate refuses files with other data.
const Magic = 0x6568636163716369 // "icqcache"

func refuseForeign(f *os.File, size int64) error {
	p := make([]byte, min(size, Unit))
	if _, err := f.ReadAt(p, 0); err != nil && len(p) > 0 {
		return err
	}
	if bytes.Count(p, []byte{0}) == len(p) || len(p) == Unit && binary.LittleEndian.Uint64(p) == Magic {
		return nil
	}
	return errors.New("the file exists and is not a cache file: remove it, or choose another path")
}
