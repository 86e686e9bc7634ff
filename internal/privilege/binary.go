package privilege

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// Members of the group lbd-admin can start an upgrade, which executes a binary as lbd's user, usually root. So lbd
// first checks that only root and lbd's user can change that binary. It also checks every directory and symbolic link
// in the path, because the owner of a directory can replace the files in it.
//
// lbd then executes the binary through the file descriptor that it has checked. This applies to the preflight check,
// the workers and the next supervisor. It also applies to lbd-store, if that starts as root.

// maxLinks bounds the symbolic links in a path, as the kernel does.
const maxLinks = 40

// OpenBinary opens the binary at an absolute path if other users cannot change it.
// Otherwise, the error names the first unsafe file or directory, and the command that
// corrects it.
func OpenBinary(path string) (*os.File, error) {
	if !filepath.IsAbs(path) {
		return nil, fmt.Errorf("%s is not an absolute path", path)
	}
	found, err := resolveSafely(path)
	if err != nil {
		return nil, err
	}
	f, err := os.Open(found)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	switch {
	case err != nil:
	case !info.Mode().IsRegular() || info.Mode()&0o111 == 0:
		err = fmt.Errorf("%s is not an executable file", found)
	default:
		err = checkOwner(found, info)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// resolveSafely follows a path through directories and links that only root and the user of
// lbd can change. It returns the path without links.
func resolveSafely(path string) (string, error) {
	way, left := "/", strings.Split(path, "/")
	for links := 0; ; {
		info, err := os.Lstat(way)
		if err == nil {
			err = checkOwner(way, info)
		}
		if err != nil {
			return "", err
		}
		if info.Mode().Type() == fs.ModeSymlink {
			to, err := os.Readlink(way)
			links++
			if err != nil || links > maxLinks {
				return "", errors.Join(err, fmt.Errorf("%s: too many symbolic links", path))
			}
			way = filepath.Dir(way)
			if filepath.IsAbs(to) {
				way = "/"
			}
			left = append(strings.Split(to, "/"), left...)
		}
		for len(left) > 0 && left[0] == "" {
			left = left[1:]
		}
		if len(left) == 0 {
			return way, nil
		}
		// The path so far contains no symbolic links, so Join resolves ".." correctly.
		way, left = filepath.Join(way, left[0]), left[1:]
	}
}

// checkOwner returns an error if anyone other than root or lbd's user can change the file. It accepts a sticky
// directory such as /tmp, although everyone can write to it, because users cannot replace each other's files there.
func checkOwner(path string, info fs.FileInfo) error {
	s, ok := info.Sys().(*syscall.Stat_t)
	switch {
	case !ok:
		return fmt.Errorf("%s: its owner is unknown", path)
	case s.Uid != 0 && int(s.Uid) != os.Geteuid():
		return fmt.Errorf("%s belongs to uid %d, which can replace the program; run: chown %d %s",
			path, s.Uid, os.Geteuid(), strconv.Quote(path))
	case info.Mode().Type() == fs.ModeSymlink: // a link has no mode of its own
	case info.Mode().Perm()&0o022 != 0 && !(info.IsDir() && info.Mode()&fs.ModeSticky != 0):
		return fmt.Errorf("other users can write to %s (mode %#o) and so replace the program; run: chmod go-w %s",
			path, info.Mode().Perm(), strconv.Quote(path))
	}
	return nil
}
