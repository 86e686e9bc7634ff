package proxy

import (
	"context"
	"fmt"
	"time"
)

// StartTimeout bounds the total time for all Start functions in one configuration.
const StartTimeout = 30 * time.Second

// start calls the Start function of each new filter in s. For the proxy's first configuration, it calls Options.Start
// before them. The context that these functions get stays valid if they all succeed, because client libraries for
// databases and identity providers often keep using it.
func (p *Proxy) start(s *Snapshot) (err error) {
	ctx, cancel := context.WithCancelCause(context.Background())
	limit := time.AfterFunc(StartTimeout, func() { cancel(fmt.Errorf("it did not return within %v", StartTimeout)) })
	defer func() {
		limit.Stop()
		if err != nil {
			cancel(err)
		}
	}()
	if p.startProgram != nil && p.engine.View.Load() == nil {
		if err := p.call(ctx, "program", "Start", p.startProgram); err != nil {
			return fmt.Errorf("the program's Start failed: %w", err)
		}
	}
	for _, f := range s.Unstarted {
		if err := p.call(ctx, f.Name, "Start", f.Start); err != nil {
			return fmt.Errorf("the Start of filter %s failed: %w", f.Name, err)
		}
	}
	return nil
}

// call calls a Start or Stop function. It returns when ctx ends, even if that function is still running.
func (p *Proxy) call(ctx context.Context, name, phase string, f func(context.Context) error) error {
	result := make(chan error, 1)
	go func() {
		defer func() {
			if v := recover(); v != nil {
				_ = p.engine.Threads[0].ReportPanic(name, phase, v)
				result <- fmt.Errorf("panic: %v", v)
			}
		}()
		result <- f(ctx)
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
