package cluster

import (
	"context"
	"time"
)

// catchUpEvery is the interval at which CatchUp checks the records.
const catchUpEvery = 5 * time.Millisecond

// CatchUp waits until this node has fetched all records offered by the first peer that it met. The wait also ends if no
// peer responds, or when ctx ends. Start Cluster.Run before calling CatchUp.
func (c *Cluster) CatchUp(ctx context.Context) {
	again := time.NewTicker(catchUpEvery)
	defer again.Stop()
	for !c.caughtUp() {
		select {
		case <-ctx.Done():
			return
		case <-again.C:
		}
	}
}

func (c *Cluster) caughtUp() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, asked := range c.requests {
		if key[0] != c.view.self.Name && c.records[key[0]][key[1]].Seq < asked.seq {
			return false
		}
	}
	return c.view.synced
}
