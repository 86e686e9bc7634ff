package folders

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/privilege"
	"github.com/cirque-lb/lb/internal/secretpath"
	"github.com/cirque-lb/lb/internal/textfile"
)

// SecretNotes returns a sentence for each secret that workers with this user and these top-level directories could
// read. It leaves out the node's own directories, in which lbd sets the modes itself.
func SecretNotes(c *config.Config, trees []string, as *privilege.User) (notes []string) {
	if trees == nil {
		return nil
	}
	for _, s := range (Policy{secrets: c.SecretFiles()}).readableSecrets(trees, as) {
		if s.name == filepath.Clean(c.Node.DataDir) || s.name == filepath.Clean(c.Node.RunDir) {
			continue
		}
		for _, file := range secretFiles(s.target, as) {
			notes = append(notes, c.ConcealText(fmt.Sprintf("workers (uid %d) can read %s, because they serve a folder in %s; "+
				"give it the mode 0640, and an owner and group other than theirs", as.UID, file, topOf(file))))
		}
	}
	return notes
}

// secretFiles returns path if it is a file. For a directory of certificates, it returns the keys that the user can read.
func secretFiles(path string, as *privilege.User) (files []string) {
	const maxKeyFile = 1 << 20
	_ = privilege.As(as, func() error { // what the user cannot reach is safe
		return filepath.Walk(path, func(name string, info os.FileInfo, err error) error {
			switch {
			case err != nil || !info.Mode().IsRegular():
			case name == path, info.Size() <= maxKeyFile && holdsKey(name):
				files = append(files, name)
			}
			return nil
		})
	})
	return files
}

func holdsKey(file string) bool {
	content, err := os.ReadFile(file)
	return err == nil && bytes.Contains(textfile.Decode(content), []byte("PRIVATE KEY-----"))
}

// secret is a file or directory of Config.SecretFiles.
type secret struct {
	name, target string // as configured, and without links
	isDisguised  bool   // workers cannot follow the links from name to target
}

// readableSecrets returns the secrets in these top-level directories that a user can read. It returns none for a nil
// user, because workers then have all permissions of lbd.
func (p Policy) readableSecrets(trees []string, as *privilege.User) (readable []secret) {
	if as == nil || trees == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*secretpath.Patience)
	defer cancel()
	var inside []secret
	for _, name := range union(p.secrets) {
		if target, err := secretpath.Visit(ctx, name); err == nil && slices.Contains(trees, topOf(target)) {
			inside = append(inside, secret{name: name, target: target})
		}
	}
	_ = privilege.As(as, func() error { // if lbd cannot become the user, no worker starts
		for _, s := range inside {
			if privilege.CheckReadable(nil, s.target) == nil {
				s.isDisguised = secretpath.Resolve(s.name) != s.target
				readable = append(readable, s)
			}
		}
		return nil
	})
	return readable
}
