package folder

import (
	"cmp"
	"context"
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

// followWait is how long a round may delay the folders that have not moved. After that, they use the previous result.
const followWait = 20 * time.Millisecond

// round is one pass over the paths of all secrets.
type round struct{ done, doneOrLate <-chan struct{} }

// secrets knows where the node's secrets are. They can move: /srv/shop/current/users is in another directory after each
// deploy, even if current was no link at first. Its methods may be called concurrently, and may wait for a disk.
type secrets struct {
	find func() *secretpath.Set

	mu            sync.Mutex      // guards the fields below
	first, latest *secretpath.Set // from rounds in which nothing hung
	latestAt      time.Time
	followedAt    time.Time // the start of the last round, whatever its result
	hanging       string    // the secret at which the last round gave up, or ""
	pause         time.Duration
	running       *round // may be nil
}

// check fails if a directory holds a secret. The directory's links have led to target since movedAt.
func (s *secrets) check(dir, target string, movedAt time.Time) error {
	first, latest, err := s.follow(movedAt)
	if err != nil {
		return err
	}
	secret := cmp.Or(latest.ExposedBy(target), first.ExposedBy(target))
	if dir != target {
		secret = cmp.Or(secret, latest.ExposedBy(dir))
	}
	if secret != "" {
		return fmt.Errorf("%s would expose %s; keep public files in a folder of their own", target, secret)
	}
	return nil
}

// follow returns where the secrets were at first, and at some time after the given one. It fails if a mount that holds
// one of them has hung ever since, because a folder could then contain a secret unnoticed.
func (s *secrets) follow(after time.Time) (first, latest *secretpath.Set, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.latest == nil && s.hanging == "" || s.followedAt.Before(after) {
		s.await(s.join().done)
	}
	if time.Since(s.followedAt) > s.pause {
		s.await(s.join().doneOrLate)
	}
	if s.latest == nil || s.latestAt.Before(after) {
		return nil, nil, fmt.Errorf("cannot tell whether the folder would expose %s: %w; check that mount", s.hanging, secretpath.ErrHangs)
	}
	return s.first, s.latest, nil
}

// await releases s.mu until the channel is closed.
func (s *secrets) await(c <-chan struct{}) {
	s.mu.Unlock()
	<-c
	s.mu.Lock()
}

// join returns the running round, and starts one if there is none. The caller holds s.mu.
func (s *secrets) join() *round {
	if s.running != nil {
		return s.running
	}
	wait, endWait := context.WithTimeout(context.Background(), followWait)
	began, done := time.Now(), make(chan struct{})
	s.running = &round{done, wait.Done()}
	go func() { // secretpath.New gives up at a mount that hangs
		found := s.find()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.followedAt, s.hanging, s.running = began, found.Hanging, nil
		if found.Hanging == "" {
			s.first, s.latest, s.latestAt = cmp.Or(s.first, found), found, began
		}
		s.pause = min(max(followEvery, followGap*time.Since(began)), maxFollowPause)
		endWait()
		close(done)
	}()
	return s.running
}
