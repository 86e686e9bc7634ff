package folder

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/secretpath"
)

var (
	errLink     = errors.New("a link leaves the folder; name the directory of its target in files.links")
	errNoFolder = errors.New("cannot open the folder")
)

// resolved records where the links in a folder's own path lead.
type resolved struct {
	path    string
	info    fs.FileInfo
	at      time.Time
	movedAt time.Time // when the links were first seen to lead to path; zero if there never were any
}

// root is an open folder. Its methods may wait for the disk.
type root struct {
	*os.Root
	*resolved
}

// openRoot opens the folder anew, so that lookups follow a deploy at once.
func (d *disk) openRoot() (_ root, err error) {
	for range 3 { // a deploy may swap the folder between these calls
		var r *os.Root
		if r, err = os.OpenRoot(d.folder + "/"); err != nil {
			break
		}
		var at *resolved
		if at, err = d.resolve(r); err == nil {
			return root{r, at}, nil
		}
		r.Close()
	}
	// The cause is not wrapped, because a missing folder must not count as a missing file.
	return root{}, fmt.Errorf("%w: %v; if this lasts, `lbctl status` names the fix", errNoFolder, err)
}

func (d *disk) resolve(r *os.Root) (*resolved, error) {
	info, err := r.Stat(".")
	if err != nil {
		return nil, err
	}
	last := d.resolved.Load()
	if last != nil && os.SameFile(info, last.info) && time.Since(last.at) < freshFor {
		return last, nil
	}
	path := secretpath.Resolve(d.folder)
	if there, err := os.Lstat(path); err != nil || !os.SameFile(info, there) {
		return nil, errors.New("the folder keeps moving")
	}
	next := &resolved{path, info, time.Now(), time.Time{}}
	if last != nil && last.path == path {
		next.movedAt = last.movedAt
	} else if last != nil || path != d.folder {
		next.movedAt = next.at
	}
	d.resolved.Store(next)
	return next, nil
}

// isReplaced reports whether a deploy has put another directory in the place of r.
func (d *disk) isReplaced(r root) bool {
	info, err := os.Stat(d.folder)
	return err == nil && !os.SameFile(info, r.info)
}

// open opens a regular file. os.Root follows only relative links that stay inside it. Other links are resolved here,
// and the result is opened through an os.Root again, so that a link which changes meanwhile cannot escape.
func (st *stage) open(r root, name string) (*source, error) {
	s, err := openIn(r.Root, name)
	if !escapes(err) {
		return s, err
	}
	target := secretpath.Resolve(filepath.Join(r.path, name))
	if rest, ok := within(r.path, target); ok {
		s, err = openIn(r.Root, rest)
	} else if st.Links != "" {
		s, err = st.openLinked(r, target)
	}
	if escapes(err) {
		return nil, fmt.Errorf("%s: %w", name, errLink)
	}
	return s, err
}

func (st *stage) openLinked(from root, target string) (*source, error) {
	dir := secretpath.Resolve(st.Links)
	rest, ok := within(dir, target)
	if !ok || st.secrets.check(st.Links, dir, from.movedAt) != nil {
		return nil, errLink
	}
	r, err := os.OpenRoot(dir + "/")
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return openIn(r, rest)
}

func within(dir, path string) (rest string, ok bool) {
	rest, err := filepath.Rel(dir, path)
	return rest, err == nil && filepath.IsLocal(rest)
}

// escapes reports whether os.Root has refused a link. Package os does not export that error, but all others come from
// the kernel.
func escapes(err error) bool {
	_, fromKernel := errors.AsType[syscall.Errno](err)
	return err != nil && !fromKernel
}

func openIn(r *os.Root, name string) (*source, error) {
	// Without O_NONBLOCK, opening a FIFO would block until it has a writer.
	f, err := r.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOCTTY, 0)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	switch {
	case err != nil:
	case info.Mode().IsRegular():
		return &source{File: f, version: versionOf(info)}, nil
	case info.IsDir():
		err = syscall.EISDIR
	default:
		err = syscall.ENOENT
	}
	f.Close()
	return nil, err
}

func isMissing(err error) bool {
	errno, _ := errors.AsType[syscall.Errno](err)
	return errno == syscall.ENOENT || errno == syscall.ENOTDIR || errno == syscall.EISDIR || errno == syscall.ENAMETOOLONG
}
