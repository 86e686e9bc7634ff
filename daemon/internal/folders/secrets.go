package folders

import (
	"context"
	"slices"

	"github.com/cirque-lb/lb/internal/privilege"
	"github.com/cirque-lb/lb/internal/secretpath"
)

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
