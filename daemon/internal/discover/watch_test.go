package discover

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

// watched is a fakeSource with a watch that reports what the test sends. An error ends it.
type watched struct {
	fakeSource
	reports chan any
}

func (s *watched) Watch(ctx context.Context, report func(Answer)) error {
	for {
		select {
		case r := <-s.reports:
			switch r := r.(type) {
			case string:
				report(Answer{Backends: []config.Backend{{Address: r, Weight: 1}}})
			case error:
				return r
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func TestChangesOfAWatchedSourceAreUsedAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		s := &watched{reports: make(chan any, 1)}
		s.say(nil, time.Second, "10.0.0.1:80")
		r.Set.open = func(config.Discovery) Source { return s }
		r.Follow([]config.Discovery{named("a")})
		time.Sleep(time.Minute)
		if n := s.asked(); n != 1 {
			t.Errorf("%d lookups in a minute without changes, want 1", n)
		}
		r.hasChanged()
		s.reports <- "10.0.0.2:80"
		if !r.hasChanged() {
			t.Error("the change was not reported")
		}
		r.wants("a", "10.0.0.2:80")
		s.say(nil, time.Second, "10.0.0.3:80")
		time.Sleep(2 * watchTime)
		r.wants("a", "10.0.0.3:80") // a lookup confirms the state
	})
}

func TestASourceFailsWhenItRejectsEachWatch(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		s := &watched{reports: make(chan any)}
		s.say(nil, time.Second, "10.0.0.1:80")
		r.Set.open = func(config.Discovery) Source { return s }
		r.Follow([]config.Discovery{named("a")})
		s.reports <- errors.New("the server restarts")
		time.Sleep(time.Minute)
		if err := r.Sources()[0].Err; err != nil {
			t.Errorf("one interruption is the failure %v", err)
		}
		s.reports <- errors.New("forbidden")
		s.say(nil, time.Second, "10.0.0.2:80")
		time.Sleep(time.Minute)
		if err := r.Sources()[0].Err; err == nil || err.Error() != "wait for changes: forbidden" {
			t.Errorf("the error is %v, want forbidden", err)
		}
		r.wants("a", "10.0.0.2:80") // lookups continue
		s.reports <- "10.0.0.3:80"
		synctest.Wait()
		if err := r.Sources()[0].Err; err != nil {
			t.Errorf("after a report, the error is still %v", err)
		}
		want := "discovery.failed file a wait for changes: forbidden, discovery.recovered file a"
		if got := strings.Join(r.notes, ", "); got != want {
			t.Errorf("notes %s, want %s", got, want)
		}
	})
}

func TestSourcesBeyondTheLimitOfWatchesAreLookedUpAgain(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		all := map[string]*watched{}
		var want []config.Discovery
		for i := range maxWatching + 20 {
			name := fmt.Sprint("s", i)
			all[name] = &watched{}
			all[name].say(nil, pollEvery, "10.0.0.1:80")
			want = append(want, named(name))
		}
		r.Set.open = func(d config.Discovery) Source { return all[d.File] }
		r.Follow(want)
		time.Sleep(2 * time.Minute)
		again := 0
		for _, s := range all {
			if n := s.asked(); n > 9 {
				again++
			} else if n != 1 {
				t.Errorf("a source was looked up %d times, want 1 or about 12", n)
			}
		}
		if again != 20 {
			t.Errorf("%d sources were looked up again, want 20", again)
		}
	})
}
