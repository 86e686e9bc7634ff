package node

import (
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/discovered"
)

// checkForAdopted keeps the health checks of the adopted workers going during boot. A program's new workers may spend
// 30 s in their Start functions, and the old ones serve meanwhile. Until stop returns, a goroutine owns the loop's state
// in place of Node.Run, which is waiting for the new workers.
func (n *Node) checkForAdopted() (stop func()) {
	old := n.adoptedConfig()
	if old == nil {
		return func() {}
	}
	next := n.running.config
	n.running.config = old
	n.opts.Supervisor.SetState(n.fullState())
	stopping := make(chan struct{})
	var checking sync.WaitGroup
	checking.Go(func() {
		for {
			select {
			case <-stopping:
				return
			case <-n.noted:
			case <-time.After(tick):
			}
			n.opts.Supervisor.SetState(n.fullState())
		}
	})
	return sync.OnceFunc(func() {
		close(stopping)
		checking.Wait()
		n.running.config = next
	})
}

// adoptedConfig returns the compiled configuration of the adopted workers, with their discovered backends. It returns
// nil after boot. If this build lacks the function of a check, those backends keep their health.
func (n *Node) adoptedConfig() *config.Config {
	select {
	case <-n.serving:
		return nil
	default:
	}
	origin := n.config.origin
	if origin.Compiled == nil || !n.hasAdopted() {
		return nil
	}
	// Use the saved text, because the workers' own lacks the credentials of the checks.
	c, err := config.Parse(n.opts.State.LastText(), config.Options{File: origin.File})
	if err != nil || len(c.Pools) == 0 {
		return nil
	}
	var cache discovered.Cache
	found, err := cache.Decode(n.opts.Supervisor.Adopted()[config.FoundFile])
	if err != nil {
		return nil
	}
	return cache.Merge(c, found)
}
