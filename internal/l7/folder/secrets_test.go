package folder

import (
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
			if _, got := s.follow(time.Now()); got != afterMove {
				t.Error("a folder was checked against a round that began before it moved")
			}
		}()
		synctest.Wait()
		s.follow(time.Time{})
		results <- new(secretpath.Set)
		results <- afterMove
	})
}
