//go:build linux

package daemon

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

// The first renewal is immediate. Each further one waits twice as long, until none was needed for renewalMemory.
const (
	minRenewalPause = time.Second
	maxRenewalPause = 30 * time.Second
	renewalMemory   = 2 * time.Minute
)

// runRenewal upgrades the program to its own binary when a crashed worker cannot be replaced, because main now builds
// other routes than it did for this supervisor. Only a new supervisor runs main again.
func (d *daemon) runRenewal(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.supervisor.Outdated():
		}
		pause := nextRenewalPause(filepath.Join(d.config.Node.RunDir, "renewal-pause"), time.Now())
		d.log.Warn("main now builds other routes, so an upgrade replaces the worker", "in", pause)
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		if err := d.renew(ctx); err != nil && ctx.Err() == nil {
			d.log.Error("the upgrade that should replace the worker failed", "err", err)
		}
	}
}

func (d *daemon) renew(ctx context.Context) error {
	if err := d.awaitHandover(ctx); err != nil {
		return err
	}
	binary, err := runningProgram()
	if err != nil {
		return err
	}
	if err = d.preflight(ctx, binary, new(preflightReply)); err == nil {
		err = d.node.AnnounceUpgrade(ctx, api.ChangeOptions{By: "lbd"})
	}
	if err != nil {
		binary.Close()
		return err
	}
	d.replaceBy(&successor{program: binary})
	return nil
}

// nextRenewalPause returns how long to wait before this renewal. It keeps the next pause in a file, because a renewal
// replaces the process.
func nextRenewalPause(file string, now time.Time) (pause time.Duration) {
	if info, err := os.Stat(file); err == nil && now.Sub(info.ModTime()) < renewalMemory {
		text, _ := os.ReadFile(file)
		pause, _ = time.ParseDuration(string(text)) // a damaged file begins the backoff again
	}
	next := min(max(2*pause, minRenewalPause), maxRenewalPause)
	if os.WriteFile(file, []byte(next.String()), 0o600) != nil {
		return maxRenewalPause
	}
	return pause
}
