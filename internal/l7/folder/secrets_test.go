package folder

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/secretpath"
)

func TestOnlyAFolderThatHasMovedWaitsForSlowSecrets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		results := make(chan *secretpath.Set)
		s := &secrets{latest: new(secretpath.Set), find: func() *secretpath.Set { return <-results }}
		s.follow(time.Time{}) // starts a round, which hangs
		afterMove := new(secretpath.Set)
		go func() {
			if _, got, _ := s.follow(time.Now()); got != afterMove {
				t.Error("a folder was checked against a round that began before it moved")
			}
		}()
		synctest.Wait()
		s.follow(time.Time{})
		results <- new(secretpath.Set)
		results <- afterMove
	})
}

func TestAFolderThatMovesWhileASecretHangsIsNotServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hanging, start := "", time.Now()
		s := &secrets{find: func() *secretpath.Set { return &secretpath.Set{Hanging: hanging} }}
		expect := func(what string, movedAt time.Time, want error) {
			t.Helper()
			if err := s.check("/srv/current", "/srv/release", movedAt); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", what, err, want)
			}
			time.Sleep(maxFollowPause)
		}
		expect("at first", start, nil)
		hanging = "/nfs/users"
		swap := time.Now()
		expect("a folder that has moved", swap, secretpath.ErrHangs)
		expect("a folder that has not", start, nil)
		hanging = ""
		expect("when the mount is back", swap, nil)
	})
}

func TestSecretsAreFollowedAgainOnlyAfterAPause(t *testing.T) {
	for hanging, want := range map[string]error{"": nil, "/nfs/users": secretpath.ErrHangs} {
		synctest.Test(t, func(t *testing.T) {
			rounds := 0
			s := &secrets{find: func() *secretpath.Set {
				rounds++
				return &secretpath.Set{Hanging: hanging}
			}}
			for i, pause := range []time.Duration{0, followEvery, 1} {
				time.Sleep(pause)
				expect(t, "cause", errors.Unwrap(s.check("/srv", "/srv", time.Time{})), want)
				expect(t, "rounds", rounds, max(1, i))
			}
		})
	}
}

func TestAFolderWhoseOwnPathHoldsASecretIsNotServed(t *testing.T) {
	dir := t.TempDir()
	s := &secrets{find: func() *secretpath.Set { return secretpath.New([]string{dir + "/current/key"}) }}
	if s.check(dir+"/current", dir+"/release", time.Time{}) == nil {
		t.Error("only the target of the link was checked")
	}
}
