// Package folders decides which directories a worker may read, so that it can serve the routes' static files but cannot
// read the node's secrets.
//
// Landlock ties a permission to a directory's inode, and a running process cannot gain new permissions. A deploy
// usually replaces that inode: it renames a new folder into place, or points a link such as /opt/app/current at another
// release. So a worker may read a whole tree around each folder, here /opt/app, and nobody has to watch for deploys.
package folders

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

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
	both, own := p.With(other), p.With(Policy{})
	return len(both.served) == len(own.served) && len(both.secrets) == len(own.secrets)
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
	Trees   []string          // with symbolic links resolved
	IDs     map[string]string // of each tree; see secretpath.Identify
	served  []string
	secrets *secretpath.Set
}

// Grant returns the tree around each directory, and the tree to which its links lead now. It leaves out the trees that
// hang or would expose a secret, and never waits for more than a few seconds.
func (p Policy) Grant() Grant {
	if len(p.served) == 0 {
		return Grant{}
	}
	g := Grant{IDs: map[string]string{}, served: p.served, secrets: secretpath.New(p.secrets)}
	byTree := map[string][]string{}
	for _, dir := range p.served {
		tree := g.treeOf(dir)
		byTree[tree] = append(byTree[tree], dir)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*secretpath.Patience)
	defer cancel()
	found := make([]map[string]string, len(byTree))
	var visits sync.WaitGroup
	for i, tree := range slices.Collect(maps.Keys(byTree)) {
		visits.Go(func() { found[i] = g.visit(ctx, tree, byTree[tree]) })
	}
	visits.Wait()
	for _, ids := range found {
		maps.Copy(g.IDs, ids)
	}
	g.Trees = slices.Sorted(maps.Keys(g.IDs))
	return g
}

// treeOf returns the highest directory above dir that holds no secret, or else dir. It is at least two levels deep, as
// /var/www and /home/alice are. The exception is /srv, which exists for served data.
func (g Grant) treeOf(dir string) string {
	tree := dir
	for above := range secretpath.Upwards(filepath.Dir(dir)) {
		isTooWide := strings.Count(above, "/") < 2 && above != "/srv"
		if isTooWide || g.secrets.ExposedBy(above) != "" {
			break
		}
		tree = above
	}
	return tree
}

func (g Grant) visit(ctx context.Context, tree string, dirs []string) map[string]string {
	var trees []string
	ids := map[string]string{}
	add := func(tree string) {
		if target, id, err := secretpath.Identify(ctx, tree); err == nil && g.secrets.ExposedBy(target) == "" {
			trees, ids[target] = append(trees, target), id
		}
	}
	add(tree)
	for _, dir := range dirs {
		if target, err := secretpath.Visit(ctx, dir); err == nil && !isBelow(target, trees) {
			add(g.treeOf(target))
		}
	}
	return ids
}

func isBelow(path string, trees []string) bool {
	for dir := range secretpath.Upwards(path) {
		if slices.Contains(trees, dir) {
			return true
		}
	}
	return false
}

// Fits reports whether a worker that may read these trees can read all that g grants, and no secret.
func (g Grant) Fits(held []string) bool {
	exposes := func(tree string) bool { return g.secrets != nil && g.secrets.ExposedBy(tree) != "" }
	isLacking := func(tree string) bool { return !isBelow(tree, held) }
	return !slices.ContainsFunc(held, exposes) && !slices.ContainsFunc(g.Trees, isLacking)
}

// Restores reports whether g has a tree that was created or replaced after a worker got its own trees. A place to which
// only a new link leads does not count, because a deploy must not widen what workers may read.
func (g Grant) Restores(held []string, ids map[string]string) bool {
	return slices.ContainsFunc(g.Trees, func(tree string) bool {
		if id, isHeld := ids[tree]; isHeld {
			return id != g.IDs[tree]
		}
		isInside := func(dir string) bool { return isBelow(dir, []string{tree}) }
		return !isBelow(tree, held) && slices.ContainsFunc(g.served, isInside)
	})
}

// Problem is a folder that workers cannot or must not serve.
type Problem struct {
	Folder    string
	Err       *config.Error
	IsMissing bool
}

// Check inspects the folders with the permissions of the workers' user. If that is nil, it uses those of this process.
func Check(c *config.Config, as *privilege.User) (all []Problem) {
	secrets := secretpath.New(NewPolicy(c).secrets)
	for dir, f := range directories(c) {
		target, err := secretpath.Visit(context.Background(), dir)
		if secret := secrets.ExposedBy(target); secret != "" {
			all = append(all, Problem{Folder: dir, Err: f.ErrorAt(fmt.Sprintf("the folder %s would expose %s", dir, secret),
				"keep public files in a folder of their own, such as /srv/www")})
			continue
		}
		if !errors.Is(err, secretpath.ErrHangs) {
			err = privilege.CheckReadable(as, dir+"/.")
		}
		if err != nil {
			all = append(all, unreadable(f, dir, as, err))
		}
	}
	return all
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
		fix = "create it on every node; the systemd unit hides /home, /root and /tmp"
	case errors.Is(err, fs.ErrPermission):
		fix = "run chmod -R o+rX on it, and chmod o+x on the folders above it; the systemd unit hides /home and /root"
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
