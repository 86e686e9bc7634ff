package rig

import (
	"context"
	"fmt"
	"time"
)

// Until repeats check every 100 ms until it returns nil. After the time limit, or the end of ctx,
// it returns the last error.
func Until(ctx context.Context, limit time.Duration, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		err := check()
		if err == nil {
			return nil
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("not within %s: %w", limit, err)
		}
	}
}
