package folder

import (
	"cmp"
	"fmt"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/secretpath"
)

// While no folder moves, the links to secrets are followed again after followEvery. With very many secrets, the pause is
// followGap times as long as that takes, up to maxFollowPause.
const (
	followEvery, maxFollowPause = 5 * time.Second, 30 * time.Second
	followGap                   = 100
)

// secrets knows where the node's secrets are. They can move: /srv/shop/current/users is in another directory after each
// deploy, even if current was no link at first. Its methods may be called concurrently, and may wait for a disk.
type secrets struct {
	names []string

	mu            sync.Mutex // guards the fields below
	first, latest *secretpath.Set
	followedAt    time.Time
	pause         time.Duration
}

// check fails if a directory holds a secret. The directory's links have led to target since movedAt.
func (s *secrets) check(dir, target string, movedAt time.Time) error {
	first, latest := s.follow(movedAt)
	secret := cmp.Or(latest.ExposedBy(target), first.ExposedBy(target))
	if dir != target {
		secret = cmp.Or(secret, latest.ExposedBy(dir))
	}
	if secret != "" {
		return fmt.Errorf("%s would expose %s; keep public files in a folder of their own", target, secret)
	}
	return nil
}

// follow returns where the secrets were at first, and at some time after the given one.
func (s *secrets) follow(after time.Time) (first, latest *secretpath.Set) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.followedAt.Before(after) || time.Since(s.followedAt) > s.pause {
		s.followedAt = time.Now()
		s.latest = secretpath.New(s.names)
		s.first = cmp.Or(s.first, s.latest)
		s.pause = min(max(followEvery, followGap*time.Since(s.followedAt)), maxFollowPause)
	}
	return s.first, s.latest
}
