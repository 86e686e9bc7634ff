// Package secretpath tells whether access to a directory would expose one of the node's secrets. Workers ask before
// they serve a folder, and the supervisor asks in order to report such a folder.
package secretpath

import (
	"context"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// Patience is how long a file system may take to resolve a path before it counts as hanging.
const Patience = 3 * time.Second

// ErrHangs means that a file system has not responded in time.
var ErrHangs = errors.New("its file system does not respond")

var ofHost = []string{"/proc", "/sys", "/dev", "/etc/shadow", "/etc/ssl/private"}

// Set is an immutable set of secret files and directories.
type Set struct {
	// Hanging is a secret whose file system did not respond, or "". If there is one, the set may lack the targets of links.
	Hanging string

	secret map[string]bool
	holds  map[string]string // maps each directory that contains a secret to one such secret
}

// New returns the set of these absolute paths, the targets of their links, and the host's own secrets. It stops
// following links at the first path that hangs.
func New(paths []string) *Set {
	s := &Set{secret: map[string]bool{}, holds: map[string]string{}}
	for _, name := range slices.Concat(ofHost, paths) {
		s.add(name)
		if s.Hanging != "" {
			continue
		}
		target, err := Visit(context.Background(), name) // a secret need not exist yet
		s.add(target)
		if errors.Is(err, ErrHangs) {
			s.Hanging = name
		}
	}
	if program, err := os.Executable(); err == nil { // a configuration may be compiled into it
		s.add(program)
	}
	return s
}

func (s *Set) add(name string) {
	s.secret[name] = true
	for dir := range Upwards(name) {
		s.holds[dir] = name
	}
}

// ExposedBy returns a secret that is inside dir, or a secret directory that contains dir. Otherwise it returns "".
func (s *Set) ExposedBy(dir string) string {
	for above := range Upwards(dir) {
		if s.secret[above] {
			return above
		}
	}
	return s.holds[dir]
}

// Upwards yields a path, and then each directory above it.
func Upwards(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for yield(path) && path != filepath.Dir(path) {
			path = filepath.Dir(path)
		}
	}
}

// Resolve follows the links in the part of a clean path that exists. That includes a link whose target is missing, as
// it is while a deploy rebuilds it.
func Resolve(path string) string {
	const maxDangling = 4
	return resolve(path, maxDangling)
}

func resolve(path string, dangling int) string {
	below := "" // the first part that cannot be followed
	for dir := range Upwards(path) {
		target, err := filepath.EvalSymlinks(dir)
		if err != nil {
			below = dir
			continue
		}
		if below != "" && dangling > 0 {
			if to, err := os.Readlink(below); err == nil {
				if !filepath.IsAbs(to) {
					to = filepath.Join(target, to)
				}
				return resolve(filepath.Join(to, strings.TrimPrefix(path, below)), dangling-1)
			}
		}
		return filepath.Join(target, strings.TrimPrefix(path, dir))
	}
	return path
}

// visits maps each path to its running visit. Callers share it, so a hanging path occupies only one thread, and delays
// only its first callers.
var visits sync.Map

type visit struct {
	deadline time.Time
	done     chan struct{}
	target   string
	err      error
}

// Visit is like Resolve, but gives up with ErrHangs and the unchanged path after Patience, or when ctx ends. Other
// errors come from os.Stat.
func Visit(ctx context.Context, path string) (string, error) {
	if ctx.Err() != nil {
		return path, ErrHangs
	}
	stored, isRunning := visits.LoadOrStore(path, &visit{deadline: time.Now().Add(Patience), done: make(chan struct{})})
	v := stored.(*visit)
	if !isRunning {
		go func() { // nobody waits for it, because it may never end
			v.target = Resolve(path)
			_, v.err = os.Stat(v.target)
			visits.Delete(path)
			close(v.done)
		}()
	}
	ctx, cancel := context.WithDeadline(ctx, v.deadline)
	defer cancel()
	select {
	case <-v.done:
	case <-ctx.Done():
	}
	select {
	case <-v.done: // also if this process was so slow that the time has passed too
		return v.target, v.err
	default:
		return path, ErrHangs
	}
}
