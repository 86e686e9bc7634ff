// Package folders decides which directories a worker may read, so that it can serve the routes' static files but cannot
// read the node's secrets.
//
// Landlock ties a permission to a directory's inode, and a running process cannot gain new permissions. A deploy
// usually replaces that inode: it renames a new folder into place, or points a link such as /srv/app/current at another
// release. So a worker may also read the enclosing directory, here /srv/app, unless that contains a secret. If a folder
// changes in a way that these permissions do not cover, the supervisor starts new workers.
package folders

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/privilege"
)

// Grant is a directory that a worker may read, including everything below it.
type Grant struct {
	Path   string `json:"path"` // with symbolic links resolved
	Device uint64 `json:"device"`
	Inode  uint64 `json:"inode"`
}

func grantOf(dir string) Grant {
	var st unix.Stat_t
	_ = unix.Lstat(dir, &st) // on failure the inode is 0, so Current omits the grant
	return Grant{dir, st.Dev, st.Ino}
}

// Current returns the grants whose directories are still at their paths.
func Current(grants []Grant) []Grant {
	return slices.DeleteFunc(slices.Clone(grants), func(g Grant) bool { return g.Inode == 0 || g != grantOf(g.Path) })
}

// Policy lists the folders that a configuration serves, and the secrets that they must not expose. A nil Policy has no
// folders.
type Policy struct {
	folders []*config.Folder  // one folder for each distinct root
	holds   map[string]string // maps each directory that contains a secret to one such secret
	secret  map[string]bool
}

// NewPolicy returns the policy of a configuration that was read from a file, or nil if it serves no folder.
func NewPolicy(c *config.Config, file string) *Policy {
	p, seen := &Policy{holds: map[string]string{}, secret: map[string]bool{}}, map[string]bool{}
	for _, r := range c.Routes {
		if r.Files != nil && !seen[r.Files.Root] {
			p.folders, seen[r.Files.Root] = append(p.folders, r.Files), true
		}
	}
	if p.folders == nil {
		return nil
	}
	secrets := append(c.SecretFiles(), "/proc", "/sys", "/dev", "/etc/shadow", "/etc/ssl/private")
	if info, err := os.Stat(file); err == nil && !info.IsDir() {
		secrets = append(secrets, filepath.Base(file))
	} else if program, err := os.Executable(); err == nil {
		// Without a file, the configuration is compiled into the binary, so treat the binary as a secret.
		secrets = append(secrets, program)
	}
	for _, name := range secrets {
		if !filepath.IsAbs(name) {
			name, _ = filepath.Abs(filepath.Join(filepath.Dir(file), name))
		}
		name = resolve(name)
		p.secret[name] = true
		for dir := range upwards(name) {
			p.holds[dir] = name
		}
	}
	return p
}

// upwards yields a path, and then each directory above it.
func upwards(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for yield(path) && path != filepath.Dir(path) {
			path = filepath.Dir(path)
		}
	}
}

// resolve follows the links in the part of a path that exists.
func resolve(path string) string {
	path = filepath.Clean(path)
	for dir := range upwards(path) {
		if target, err := filepath.EvalSymlinks(dir); err == nil {
			return filepath.Join(target, strings.TrimPrefix(path, dir))
		}
	}
	return path
}

// exposes returns a secret path that access to dir would expose, or "". Either the secret is inside dir, or dir is
// inside a secret directory.
func (p *Policy) exposes(dir string) string {
	for above := range upwards(dir) {
		if p.secret[above] {
			return above
		}
	}
	return p.holds[dir]
}

// Survey is the result of inspecting the folders at one moment.
type Survey struct {
	Grants   []Grant // directories that new workers may read
	Problems []Problem

	policy *Policy
	roots  []string // paths of the usable folders, with symbolic links resolved
}

// Problem is a folder that workers cannot or must not serve.
type Problem struct {
	Root      string
	Err       *config.Error
	IsMissing bool
	IsSecret  bool
}

// Survey inspects the folders with the permissions of the given user, the one that workers run as. If that user is nil,
// it uses this process's permissions.
func (p *Policy) Survey(as *privilege.User) Survey {
	s := Survey{policy: p}
	if p == nil {
		return s
	}
	granted := map[string]bool{}
	for _, f := range p.folders {
		root := resolve(f.Root)
		if secret := p.exposes(root); secret != "" {
			s.Problems = append(s.Problems, Problem{Root: f.Root, IsSecret: true, Err: f.ErrorAt(
				fmt.Sprintf("the folder %s would expose %s", f.Root, secret),
				"keep public files in a folder of their own, such as /srv/www")})
			continue
		}
		if err := privilege.CheckReadable(as, f.Root+"/."); err != nil {
			s.Problems = append(s.Problems, unreadable(f, as, err))
		} else {
			s.roots = append(s.roots, root)
		}
		for _, dir := range []string{deployDirectory(f.Root), filepath.Dir(root), root} {
			if p.exposes(dir) == "" && !isBelow(dir, granted) && privilege.CheckReadable(as, dir+"/.") == nil {
				s.Grants, granted[dir] = append(s.Grants, grantOf(dir)), true
			}
		}
	}
	return s
}

func unreadable(f *config.Folder, as *privilege.User, err error) Problem {
	who, fix := "lbd", "name a folder; respond: { file: FILE } sends a single file"
	if as != nil {
		who = fmt.Sprintf("workers (uid %d)", as.UID)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		fix = "create it on every node; the systemd unit hides /home, /root and /tmp"
	case errors.Is(err, fs.ErrPermission):
		fix = "run chmod -R o+rX on it, and chmod o+x on the folders above it; the systemd unit hides /home and /root"
	}
	return Problem{Root: f.Root, IsMissing: errors.Is(err, fs.ErrNotExist),
		Err: f.ErrorAt(fmt.Sprintf("%s cannot read the folder %s: %v", who, f.Root, err), fix)}
}

// deployDirectory returns the directory in which a deploy would replace the folder `root`. That is the parent of the
// last symbolic link in the path. For example, it is /srv/app for /srv/app/current/public if "current" is a link.
// Without a link, it is the parent of `root`.
func deployDirectory(root string) string {
	for dir := range upwards(root) {
		if _, err := os.Readlink(dir); err == nil {
			return resolve(filepath.Dir(dir))
		}
	}
	return filepath.Dir(root)
}

func isBelow(path string, dirs map[string]bool) bool {
	for dir := range upwards(path) {
		if dirs[dir] {
			return true
		}
	}
	return false
}

// Safe returns the grants whose directories are still at their paths and expose no secret.
func (s Survey) Safe(grants []Grant) []Grant {
	return slices.DeleteFunc(Current(grants), func(g Grant) bool { return s.policy != nil && s.policy.exposes(g.Path) != "" })
}

// Fits reports whether a worker with these grants can read all usable folders, and no secret.
func (s Survey) Fits(grants []Grant) bool {
	if s.policy == nil {
		return true
	}
	held := map[string]bool{}
	for _, g := range Current(grants) {
		if s.policy.exposes(g.Path) != "" {
			return false
		}
		held[g.Path] = true
	}
	return !slices.ContainsFunc(s.roots, func(root string) bool { return !isBelow(root, held) })
}
