package proxy

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/l7"
)

// This file runs the filters' Run functions. A Run function starts when its configuration is
// committed. It is stopped once the filter has been replaced and its last request has ended, or after the worker's last
// request. Only the program's own Run is stopped when the drain begins.
// All methods may be called concurrently. Start at backgroundRunner.Commit.

const (
	usageScanInterval = 500 * time.Millisecond // how often to check whether a replaced filter still has requests
	minPause          = time.Second            // the pause before a restart; it doubles with each further failure
	maxPause          = time.Minute
	stopTimeout       = time.Second
)

// backgroundRunner runs a goroutine for each filter that has a Run function.
type backgroundRunner struct {
	engine    *engine.Engine
	committed chan struct{}
	tasks     sync.WaitGroup
	program   *l7.Filter // holds Options.Run, and belongs to every configuration

	mu       sync.Mutex // guards the fields below
	running  map[*l7.Filter]*task
	commits  int
	draining bool
	stopped  bool
}

type task struct {
	cancel context.CancelFunc
	commit int // the number of the last commit that included the filter
}

// newBackgroundRunner returns a runner for the filters of an engine.
func newBackgroundRunner(en *engine.Engine, run func(context.Context) error) *backgroundRunner {
	return &backgroundRunner{
		program: &l7.Filter{Name: "program", Run: run},
		engine:  en, committed: make(chan struct{}, 1), running: map[*l7.Filter]*task{},
	}
}

// Commit starts the filters in s that are not running yet. Call it after the engine has committed s.
func (r *backgroundRunner) Commit(s *engine.Snapshot) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stopped {
		return
	}
	r.commits++
	for _, f := range append(slices.Clip(s.Background), r.program) {
		if f == r.program && (f.Run == nil || r.draining) {
			continue
		}
		if r.running[f] == nil {
			ctx, cancel := context.WithCancel(context.Background())
			r.running[f] = &task{cancel: cancel}
			r.tasks.Go(func() { r.runFilter(ctx, f) })
		}
		r.running[f].commit = r.commits
	}
	select {
	case r.committed <- struct{}{}:
	default:
	}
}

// runFilter calls f.Run until it returns nil or ctx ends.
func (r *backgroundRunner) runFilter(ctx context.Context, f *l7.Filter) {
	for pause := minPause; ; pause = min(2*pause, maxPause) {
		start := time.Now()
		err := r.call(ctx, f)
		if err == nil || ctx.Err() != nil {
			return
		}
		if time.Since(start) > maxPause {
			pause = minPause
		}
		r.engine.Threads[0].Tally.Event("lbd_filter_events_total", "filter", f.Name, "event", "run_failed")
		r.engine.Log.Error("background work of a filter failed", "filter", f.Name, "error", err, "restart", pause)
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

func (r *backgroundRunner) call(ctx context.Context, f *l7.Filter) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
			_ = r.engine.Threads[0].ReportPanic(f.Name, "Run", p)
		}
	}()
	return f.Run(ctx)
}

// Run stops replaced filters after their last request, and all filters when ctx ends. It finds their requests by
// scanning the threads, so that requests need not keep a count.
func (r *backgroundRunner) Run(ctx context.Context) {
	defer r.Stop()
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.committed:
		case <-again:
		}
		again = nil
		if replaced := r.replaced(); len(replaced) > 0 {
			r.end(replaced, engine.Gather(ctx, r.engine.Threads, inUse))
			again = time.After(usageScanInterval)
		}
	}
}

// replaced returns the filters that are still running but get no new requests, each with the number of its last commit.
func (r *backgroundRunner) replaced() map[*l7.Filter]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := map[*l7.Filter]int{}
	for f, t := range r.running {
		if t.commit != r.commits && f != r.program {
			all[f] = t.commit
		}
	}
	return all
}

// inUse returns the filters that the thread's requests are using, leaving out those without a Run function.
func inUse(t *engine.Thread) (all []*l7.Filter) {
	for filters := range t.FiltersInUse() {
		for i := range filters {
			if f := filters[i].Background; f != nil && !slices.Contains(all, f) {
				all = append(all, f)
			}
		}
	}
	return all
}

// end stops the replaced filters that are not in use, unless a later commit has brought them back.
func (r *backgroundRunner) end(replaced map[*l7.Filter]int, used []*l7.Filter) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for f, commit := range replaced {
		if t := r.running[f]; t != nil && t.commit == commit && !slices.Contains(used, f) {
			t.cancel()
			delete(r.running, f)
		}
	}
}

// Drain ends the context of the program's Run. The filters keep running, because their requests may last for hours.
func (r *backgroundRunner) Drain() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.draining = true
	if t := r.running[r.program]; t != nil {
		t.cancel()
	}
}

// cancel ends the contexts of all Run functions. Later commits start none.
func (r *backgroundRunner) cancel() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
	for _, t := range r.running {
		t.cancel()
	}
}

// Stop ends all Run functions, and waits up to stopTimeout for them.
func (r *backgroundRunner) Stop() { r.stopBy(time.Now().Add(stopTimeout)) }

func (r *backgroundRunner) stopBy(deadline time.Time) {
	r.cancel()
	r.mu.Lock()
	hasWaited := len(r.running) == 0
	clear(r.running)
	r.mu.Unlock()
	if hasWaited {
		return
	}
	ended := make(chan struct{})
	go func() { r.tasks.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-time.After(time.Until(deadline)):
		r.engine.Log.Warn("a Run function continues although its context has ended; if it needs more time, raise drain.timeout")
	}
}
