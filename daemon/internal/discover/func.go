package discover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	public "github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/config/render"
)

// funcEvery is how long to wait before calling a DiscoverFunc again, if it returned without an error.
const funcEvery = 5 * time.Second

// runFunc is like runWatch, but the source is a discovery function supplied by a Go program. Such a function may report
// a new list of backends at any time.
func (s *Set) runFunc(ctx context.Context, w *watch, find public.DiscoverFunc) {
	asked := sync.OnceFunc(func() { close(w.asked) })
	learn := func(a Answer, err error) time.Duration {
		defer asked()
		s.mu.Lock()
		w.asks++
		s.mu.Unlock()
		return s.learn(w, a, err)
	}
	for ctx.Err() == nil {
		pause := funcEvery
		if err := followFunc(ctx, find, learn); err != nil && ctx.Err() == nil {
			pause = learn(Answer{}, err)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// followFunc calls the discovery function find() once, and passes each list that it reports to learn(). It returns when
// ctx ends, even if find() is still running.
func followFunc(ctx context.Context, find public.DiscoverFunc, learn func(Answer, error) time.Duration) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lists, result := make(chan []public.Backend), make(chan error, 1)
	go func() {
		defer func() {
			if v := recover(); v != nil {
				result <- fmt.Errorf("panic: %v", v)
			}
		}()
		result <- find(ctx, func(all []public.Backend) {
			select {
			case lists <- cloneBackends(all):
			case <-ctx.Done():
			}
		})
	}()
	for late, hasSet := time.After(askTime), false; ; {
		select {
		case all := <-lists:
			late, hasSet = nil, true
			learn(answerOf(all))
		case <-late:
			learn(Answer{}, fmt.Errorf("the function has not called set within %v", askTime))
		case err := <-result:
			if err != nil {
				return fmt.Errorf("%.500v", err)
			}
			if !hasSet {
				return errors.New("the function returned without calling set")
			}
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

func cloneBackends(all []public.Backend) []public.Backend {
	all = slices.Clone(all)
	for i, b := range all {
		if b.Weight != nil {
			all[i].Weight = new(*b.Weight)
		}
	}
	return all
}

// answerOf converts a program's list to an Answer, with the same defaults and checks as for a file of backends.
func answerOf(all []public.Backend) (Answer, error) {
	if len(all) > config.MaxBackends {
		return Answer{}, fmt.Errorf("%d backends; a pool has at most %d", len(all), config.MaxBackends)
	}
	list := render.Backends(all)
	found, skipped, err := config.ParseBackends("", list.Text)
	answer := Answer{Backends: found}
	for _, e := range skipped {
		answer.Skipped = append(answer.Skipped, list.Locate(config.Errors{e}, ""))
	}
	return answer, list.Locate(err, "")
}
