package worker

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Grants are the paths that a program has declared for its workers, see daemon.Program.
type Grants struct{ Read, Write, Exec []string }

const (
	execRights  = readRights | unix.LANDLOCK_ACCESS_FS_EXECUTE
	writeRights = (firstRights | unix.LANDLOCK_ACCESS_FS_REFER | unix.LANDLOCK_ACCESS_FS_TRUNCATE) &^
		(unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_MAKE_CHAR | unix.LANDLOCK_ACCESS_FS_MAKE_BLOCK)
	// fileRights are the Landlock rights that apply to a single file, as opposed to a directory.
	fileRights = unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE | unix.LANDLOCK_ACCESS_FS_EXECUTE |
		unix.LANDLOCK_ACCESS_FS_TRUNCATE
)

// Check returns an error for the first path that this process's user cannot access as declared.
func (g Grants) Check() error {
	for _, list := range []struct {
		field string
		paths []string
		mode  uint32
	}{{"Read", g.Read, unix.R_OK}, {"Write", g.Write, unix.W_OK}, {"Exec", g.Exec, unix.X_OK}} {
		for _, path := range list.paths {
			if err := unix.Access(path, list.mode); err != nil {
				return fmt.Errorf("daemon.Program.%s: %q: %w; it must exist, and uid %d needs access to it",
					list.field, path, err, os.Getuid())
			}
		}
	}
	return nil
}

// rights maps each granted path to its Landlock rights.
func (g Grants) rights() map[string]uint64 {
	all := map[string]uint64{}
	add := func(rights uint64, paths ...string) {
		for _, path := range paths {
			all[path] |= rights
		}
	}
	add(readRights, g.Read...)
	add(writeRights, g.Write...)
	add(execRights, g.Exec...)
	if len(g.Exec) > 0 { // add the paths that os/exec, the dynamic linker and most runtimes open
		add(execRights, "/lib", "/lib64", "/usr/lib", "/usr/lib64", "/usr/local/lib")
		add(readRights, "/etc/ld.so.cache", "/dev/urandom", "/proc")
		add(writeRights, os.DevNull)
	}
	return all
}
