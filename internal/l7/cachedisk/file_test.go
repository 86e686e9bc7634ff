package cachedisk

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func used(t *testing.T, dir string) uint64 {
	t.Helper()
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		t.Fatal(err)
	}
	return (fs.Blocks - fs.Bfree) * uint64(fs.Bsize)
}

func TestPreallocateGivesAFullFileSystemItsSpaceBack(t *testing.T) {
	dir := t.TempDir()
	testenv.Need(t, testenv.Mounts)
	if err := unix.Mount("test", dir, "tmpfs", 0, "size=300m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Unmount(dir, 0) })
	path := filepath.Join(dir, "cache")
	_, err := Preallocate(path, 400<<20)
	if !errors.Is(err, unix.ENOSPC) || !strings.Contains(err.Error(), "no room for 400 MiB, only for 300 MiB") {
		t.Errorf("a file that is too large: %v", err)
	}
	if _, err := os.Stat(path); err == nil || used(t, dir) > 1<<20 {
		t.Errorf("%d bytes are still reserved: %v", used(t, dir), err)
	}
	f, err := Preallocate(path, MinSize)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if n := used(t, dir); n < MinSize {
		t.Errorf("%d bytes are reserved, want %d", n, int64(MinSize))
	}
	if _, err := Preallocate(path, 400<<20); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("a file that can't grow: %v", err)
	}
	if info, err := os.Stat(path); err != nil || info.Size() != MinSize {
		t.Errorf("the file did not keep its size: %v, %v", info, err)
	}
}

func TestPreallocateRefusesWhatIsNoCache(t *testing.T) {
	dir := t.TempDir()
	data, pipe := filepath.Join(dir, "data"), filepath.Join(dir, "pipe")
	if err := os.WriteFile(data, []byte("important"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{dir, data, pipe, filepath.Join(dir, "none", "cache")} {
		if f, err := Preallocate(path, MinSize); err == nil || !strings.Contains(err.Error(), path) {
			f.Close()
			t.Errorf("%s: %v", path, err)
		}
	}
	if got, err := os.ReadFile(data); err != nil || string(got) != "important" {
		t.Errorf("the data is now %q, %v", got, err)
	}
	if _, err := Preallocate(filepath.Join(dir, "small"), MinSize-1); err == nil {
		t.Error("Preallocate accepts less than MinSize")
	}
}
