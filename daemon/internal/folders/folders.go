// Package folders decides which directories a worker may read, so that it can serve the routes' static files, and
// finds the folders that it cannot or must not serve.
//
// Landlock ties a permission to a directory's inode, and a running process cannot gain new permissions. A deploy
// usually replaces that inode: it renames a new folder into place, or points a link such as /opt/app/current at another
// release. So a worker may read the whole top-level directory, here /opt, as far as its user may.
package folders

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/privilege"
	"github.com/cirque-lb/lb/internal/secretpath"
)

// Policy lists the directories that a configuration serves, and the secrets that they must not expose.
type Policy struct{ served, secrets []string }

// NewPolicy returns the policy of a configuration, which may be nil. It does not touch the file system.
func NewPolicy(c *config.Config) (p Policy) {
	if c == nil {
		return p
	}
	for dir := range directories(c) {
		p.served = append(p.served, dir)
	}
	if p.served != nil {
		p.secrets = c.SecretFiles()
	}
	slices.Sort(p.served)
	return p
}

// directories yields each directory from which routes serve files, once.
func directories(c *config.Config) iter.Seq2[string, *config.Folder] {
	return func(yield func(string, *config.Folder) bool) {
		seen := map[string]bool{"": true}
		for _, r := range c.Routes {
			for _, f := range [...]*config.Folder{r.Files, r.AccelRedirect.Files()} {
				if f == nil {
					continue
				}
				for _, dir := range [...]string{f.Folder, f.Links} {
					if !seen[dir] && !yield(dir, f) {
						return
					}
					seen[dir] = true
				}
			}
		}
	}
}

// Includes reports whether other has no further directory or secret.
func (p Policy) Includes(other Policy) bool {
	return includes(p.served, other.served) && includes(p.secrets, other.secrets)
}

// With returns the policy for workers that serve two configurations in turn.
func (p Policy) With(other Policy) Policy {
	return Policy{union(p.served, other.served), union(p.secrets, other.secrets)}
}

func union(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}

// Grant is what a worker that starts now may read.
type Grant struct {
	Trees []string `json:"trees,omitempty"` // top-level directories, none of which is a link
	// Secrets lists the secrets that the worker can read but could not recognise, because the configuration names them by a
	// link in a directory that is closed to it.
	Secrets []string `json:"secrets,omitempty"`
}

// Grant returns the top-level directories in which the folders lie, and those to which their links lead now. It never
// waits for more than a few seconds. The user is that of the workers, or nil for this process's.
func (p Policy) Grant(as *privilege.User) (g Grant) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*secretpath.Patience)
	defer cancel()
	var wanted []string
	for _, dir := range p.served {
		wanted = append(wanted, topOf(dir))
		target, _ := secretpath.Visit(ctx, dir) // a deploy may create the folder later
		if top := topOf(target); !slices.Contains(notByLink, top) {
			wanted = append(wanted, top)
		}
	}
	entries, _ := os.ReadDir("/") // unlike a stat, this does not wait for a hanging mount
	for _, e := range entries {
		if top := "/" + e.Name(); e.IsDir() && slices.Contains(wanted, top) && !slices.Contains(neverGranted, top) {
			g.Trees = append(g.Trees, top)
		}
	}
	for _, s := range p.readableSecrets(g.Trees, as) {
		if s.isDisguised {
			g.Secrets = append(g.Secrets, s.target)
		}
	}
	return g
}

var (
	neverGranted = []string{"/proc", "/sys", "/dev"}
	notByLink    = []string{"/etc", "/root", "/run"} // only the configuration can open these to workers
)

// topOf returns /var for /var/www/shop.
func topOf(path string) string {
	first, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	return "/" + first
}

// Excludes reports whether a path without links is outside the trees.
func (g Grant) Excludes(path string) bool { return !slices.Contains(g.Trees, topOf(path)) }

// Fits reports whether a worker that started with held has all that g gives.
func (g Grant) Fits(held Grant) bool {
	return includes(held.Trees, g.Trees) && includes(held.Secrets, g.Secrets)
}

func includes(all, some []string) bool { return len(union(all, some)) == len(union(all)) }

// Problem is a folder that workers cannot or must not serve.
type Problem struct {
	Folder    string
	Err       *config.Error
	IsMissing bool
}

// Check inspects the folders with the permissions of the workers' user. If that is nil, it uses those of this process.
// isConfined reports whether Landlock keeps the workers from a directory. Check asks it once for each top-level one.
func Check(c *config.Config, as *privilege.User, isConfined func(dir string) bool) (all []Problem) {
	p := NewPolicy(c)
	if p.served == nil {
		return nil
	}
	secrets, confined := secretpath.New(p.secrets), map[string]bool{}
	for dir, f := range directories(c) {
		target, err := secretpath.Visit(context.Background(), dir)
		if secret := cmp.Or(secrets.ExposedBy(target), secrets.ExposedBy(dir)); secret != "" {
			all = append(all, Problem{Folder: dir, Err: f.ErrorAt(fmt.Sprintf("the folder %s would expose %s", dir, secret),
				"keep public files in a folder of their own, such as /srv/www")})
			continue
		}
		if !errors.Is(err, secretpath.ErrHangs) {
			err = privilege.CheckReadable(as, dir+"/.")
		}
		if err != nil {
			all = append(all, unreadable(f, dir, as, err))
			continue
		}
		top := topOf(target)
		if _, isKnown := confined[top]; !isKnown {
			confined[top] = isConfined(target)
		}
		if confined[top] {
			all = append(all, outOfReach(f, dir, top))
		}
	}
	return all
}

func outOfReach(f *config.Folder, dir, top string) Problem {
	why, fix := "they have started without access to the present "+top, "run `lbctl upgrade`"
	if top != topOf(dir) && slices.Contains(notByLink, top) {
		why, fix = "its link leads into "+top, "move the files, or name their real path in the route"
	}
	return Problem{Folder: dir, Err: f.ErrorAt(fmt.Sprintf("workers cannot read the folder %s: %s", dir, why), fix)}
}

func unreadable(f *config.Folder, dir string, as *privilege.User, err error) Problem {
	who, fix := "lbd", "name a folder; respond: { file: FILE } sends a single file"
	if as != nil {
		who = fmt.Sprintf("workers (uid %d)", as.UID)
	}
	switch {
	case errors.Is(err, secretpath.ErrHangs):
		fix = "check its mount"
	case errors.Is(err, fs.ErrNotExist):
		fix = "create it on every node"
	case errors.Is(err, fs.ErrPermission):
		fix = "let a group read it and enter the directories above it; add workers.user to that group, and run `lbctl upgrade`"
	}
	return Problem{Folder: dir, IsMissing: errors.Is(err, fs.ErrNotExist),
		Err: f.ErrorAt(fmt.Sprintf("%s cannot read the folder %s: %v", who, dir, err), fix)}
}

// Notes finds folders that contain their route's prefix. That is the sign of a `root` which was copied from nginx, and
// publishes the whole project. Call it only if Check has found no hanging folder.
func Notes(c *config.Config) (notes config.Errors) {
	for _, r := range c.Routes {
		if r.Files == nil {
			continue
		}
		for _, prefix := range r.FolderPrefixes() {
			inner := filepath.Join(r.Files.Folder, prefix)
			if info, err := os.Stat(inner); err == nil && info.IsDir() && inner != r.Files.Folder {
				notes = append(notes, c.NoteAt(r, fmt.Sprintf("this route publishes all of %s below %s", r.Files.Folder, prefix),
					"the folder replaces the prefix, so you may mean files: "+inner))
			}
		}
	}
	return notes
}
