package folder

import (
	"cmp"
	"fmt"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/secretpath"
)

// followEvery is how often the links to secrets are followed while no folder moves.
const followEvery = 5 * time.Second

// secrets knows where the node's secrets are. They can move: /srv/shop/current/users is in another directory after each
// deploy. Its methods may be called concurrently, and may wait for a disk.
type secrets struct {
	first func() *secretpath.Set

	mu         sync.Mutex // guards the fields below
	linked     *secretpath.Set
	followedAt time.Time
}

func newSecrets(names []string) *secrets {
	return &secrets{first: sync.OnceValue(func() *secretpath.Set { return secretpath.New(names) })}
}

// check fails if a directory holds a secret. The directory's links have led to target since movedAt.
func (s *secrets) check(dir, target string, movedAt time.Time) error {
	first := s.first()
	secret := first.ExposedBy(target)
	if first.Linked() != nil {
		secret = cmp.Or(secret, first.ExposedBy(dir), s.follow(movedAt).ExposedBy(target))
	}
	if secret != "" {
		return fmt.Errorf("%s would expose %s; keep public files in a folder of their own", target, secret)
	}
	return nil
}

// follow returns the secrets behind links, as they were at some time after the given one.
func (s *secrets) follow(after time.Time) *secretpath.Set {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.followedAt.Before(after) || time.Since(s.followedAt) > followEvery {
		s.followedAt = time.Now()
		s.linked = secretpath.New(s.first().Linked())
	}
	return s.linked
}
