package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/stats"
)

// All workers share the memory of the HTTP cache. The supervisor creates that memory, and each worker inherits the
// descriptor. The next supervisor requests the descriptor from a running worker, so the stored responses survive
// restarts and upgrades.

// setCache gives a new worker set the previous set's cache memory, or new memory if the old memory does not fit the
// configuration.
func (sv *Supervisor) setCache(set *workerSet, c *config.Config) error {
	if c != nil {
		set.disks, set.diskErrors = sv.openDisks(c)
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if c == nil && sv.current != nil {
		set.disks, set.diskErrors = sv.current.disks, sv.current.diskErrors
	}
	if c != nil {
		memory, err := proxy.CacheMemory(c, sv.cache)
		if err != nil {
			return err
		}
		sv.cache = memory // the garbage collector closes the old descriptor; old workers have their own
	}
	set.cache = sv.cache
	return nil
}

// openDisks opens the cache's disks, and returns a line about each one that cannot be used.
func (sv *Supervisor) openDisks(c *config.Config) ([]proxy.CacheDisk, []string) {
	disks, failed := proxy.CacheDisks(c)
	var lines []string
	disks, err := sv.emptyUnusedDisks(disks)
	if err != nil {
		lines = append(lines, strings.Split(err.Error(), "\n")...)
	}
	for _, d := range c.Cache.Disk {
		if err := failed[d.File]; err != nil {
			lines = append(lines, err.Error())
		}
	}
	for i := range lines {
		lines[i] = c.ConcealText(lines[i])
		sv.options.Log.Error("the cache works without a disk", "err", lines[i])
	}
	return disks, lines
}

// EmptyCache makes the next worker set start with new cache memory. Call EmptyCache if that set's binary uses a
// different memory layout.
func (sv *Supervisor) EmptyCache() {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.cache = nil
}

// noteFailingDisks adds a status note about slow or failing disks that the workers have stopped using.
func (sv *Supervisor) noteFailingDisks(samples []stats.Sample) {
	var disks []string
	for _, s := range samples {
		if s.Name == stats.MetricCacheDiskOut && s.Value > 0 && len(s.Labels) > 1 {
			disks = append(disks, fmt.Sprintf("%s (%v workers)", s.Labels[1], s.Value))
		}
	}
	line := ""
	if disks != nil {
		line = "the cache does not use a slow or failing disk: " + strings.Join(disks, ", ") + "; the log has the errors"
	}
	sv.note("failing disks", line)
}

// disksFile lists the disks that the workers use. A disk that the previous workers did not use has missed purges, so
// such a disk is emptied before use.
const disksFile = "cache-disks"

// listedDisks returns the paths in disksFile.
func (sv *Supervisor) listedDisks() (paths []string) {
	if sv.options.DataDir == "" {
		return nil
	}
	text, _ := os.ReadFile(filepath.Join(sv.options.DataDir, disksFile)) // a missing file means no disks
	for line := range strings.Lines(string(text)) {
		paths = append(paths, strings.TrimSuffix(line, "\n"))
	}
	return paths
}

// emptyUnusedDisks empties the disks that may have missed a purge, and returns the disks that the workers may use. That
// list is valid even after an error.
func (sv *Supervisor) emptyUnusedDisks(disks []proxy.CacheDisk) (usable []proxy.CacheDisk, failed error) {
	if sv.options.DataDir == "" {
		return disks, nil
	}
	file, unrecorded := filepath.Join(sv.options.DataDir, disksFile), filepath.Join(sv.options.DataDir, unrecordedFile)
	before, _ := os.ReadFile(file) // without the list, all disks are emptied
	_, err := os.Stat(unrecorded)
	now, missedPurge := "", err == nil
	for _, d := range disks {
		line := d.File.Name() + "\n"
		if missedPurge || !strings.Contains("\n"+string(before), "\n"+line) {
			if err := d.Empty(); err != nil {
				failed = errors.Join(failed, err)
				continue
			}
		}
		usable, now = append(usable, d), now+line
	}
	if now != string(before) {
		if err := writeSynced(file, now); err != nil {
			return nil, errors.Join(failed, err)
		}
	}
	return usable, errors.Join(failed, sv.notePurge(true))
}

// writeSynced writes a file and flushes it to the device.
func writeSynced(file, text string) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Sync(), f.Close())
}

// purgeTimeout limits the wait for a worker's purge. It exceeds the cache's own timeouts for readers and disks.
const purgeTimeout = 10 * time.Second

// PurgeCache removes stored responses. The workers share the cache, so a reply from one worker is enough. All workers
// still get the request, because draining workers may use an older cache memory.
func (sv *Supervisor) PurgeCache(ctx context.Context, c api.CachePurge) error {
	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	var done, recorded atomic.Bool
	err := each(sv.connected(), func(w *worker) error {
		var reply control.PurgeReply
		_, err := w.conn.Call(ctx, control.OpPurge, c, nil, &reply)
		if err == nil {
			done.Store(true)
			recorded.CompareAndSwap(false, !reply.Unrecorded)
		}
		return err
	})
	switch {
	case done.Load():
		return sv.notePurge(recorded.Load())
	case err == nil:
		return errors.New("purge the cache: no worker is running")
	}
	return fmt.Errorf("purge the cache: %w", err)
}

// unrecordedFile is a marker file. It exists if all cache disks failed to record the last purge. The disks may then
// still hold purged responses, so they are emptied before they are used again.
const unrecordedFile = "cache-disks-unrecorded"

// notePurge creates unrecordedFile if no disk recorded a purge, and removes it otherwise. Removing it is safe, because
// a disk that records a purge also records all earlier ones.
func (sv *Supervisor) notePurge(recorded bool) error {
	if sv.options.DataDir == "" {
		return nil
	}
	file := filepath.Join(sv.options.DataDir, unrecordedFile)
	if recorded {
		_ = os.Remove(file) // if the file stays, the only cost is that the disks are emptied
		return nil
	}
	if err := writeSynced(file, ""); err != nil {
		return fmt.Errorf("purge the cache: a disk that is out of use still holds the responses: %w", err)
	}
	return nil
}

// ExplainCache returns what a request would get from the cache, which the workers share.
func (sv *Supervisor) ExplainCache(ctx context.Context, q api.CacheQuery) (e api.CacheExplanation, err error) {
	if err := sv.askAny(ctx, control.OpCached, q, &e); err != nil {
		return e, fmt.Errorf("explain the cache: %w", err)
	}
	return e, nil
}

// askAny gets the reply of one worker. Draining workers are asked last, because they may run an older configuration.
func (sv *Supervisor) askAny(ctx context.Context, op string, body, reply any) error {
	err := errors.New("no worker is running")
	for _, w := range sv.connected() {
		if sv.isUnresponsive(w) {
			continue
		}
		if _, err = w.conn.Quick(ctx, op, body, nil, reply); err == nil {
			break
		}
	}
	return err
}

// describeDisks lists the disks' timeouts, separated by spaces, for the environment variable control.DisksVariable.
func describeDisks(disks []proxy.CacheDisk) string {
	var timeouts []string
	for _, d := range disks {
		timeouts = append(timeouts, d.Timeout.String())
	}
	return strings.Join(timeouts, " ")
}
