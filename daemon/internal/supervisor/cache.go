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

// All workers share the memory of the HTTP cache. The supervisor creates it, and each worker
// inherits the descriptor. The next supervisor requests the descriptor from a running worker, so
// the stored responses survive restarts and upgrades.

// setCache gives a new set the memory of the previous one, or a new one if that does not fit.
func (sv *Supervisor) setCache(set *workerSet, c *config.Config) error {
	if c != nil {
		set.disks = sv.openDisks(c)
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if c == nil && sv.current != nil {
		set.disks = sv.current.disks
	}
	if c != nil {
		memory, err := proxy.CacheMemory(c, sv.cache)
		if err != nil {
			return err
		}
		sv.cache = memory // the garbage collector closes the previous one, which old workers may use
	}
	set.cache = sv.cache
	return nil
}

// openDisks opens the disks of the cache. The status shows those that can't be used.
func (sv *Supervisor) openDisks(c *config.Config) []proxy.CacheDisk {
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
	if lines == nil {
		sv.note("disks", "")
	} else {
		sv.note("disks", "the cache works without a disk; correct the cause and run `lbctl upgrade`: "+strings.Join(lines, "; "))
	}
	return disks
}

// EmptyCache gives the next worker set a new memory, because its program uses another layout.
func (sv *Supervisor) EmptyCache() {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.cache = nil
}

// noteFailingDisks adds the disks that workers do not use to the status.
func (sv *Supervisor) noteFailingDisks(samples []stats.Sample) {
	var disks []string
	for _, s := range samples {
		if s.Name == "lbd_cache_disk_out" && s.Value > 0 && len(s.Labels) > 1 {
			disks = append(disks, fmt.Sprintf("%s (%v workers)", s.Labels[1], s.Value))
		}
	}
	line := ""
	if disks != nil {
		line = "the cache does not use a slow or failing disk: " + strings.Join(disks, ", ") + "; the log has the errors"
	}
	sv.note("failing disks", line)
}

// disksFile lists the disks that the workers use. A disk that is not in the list of the previous
// workers has missed purges, so it begins empty.
const disksFile = "cache-disks"

// listedDisks returns the paths in disksFile.
func (sv *Supervisor) listedDisks() (paths []string) {
	if sv.options.DataDir == "" {
		return nil
	}
	text, _ := os.ReadFile(filepath.Join(sv.options.DataDir, disksFile)) // no list: no disks
	for line := range strings.Lines(string(text)) {
		paths = append(paths, strings.TrimSuffix(line, "\n"))
	}
	return paths
}

// emptyUnusedDisks returns the disks that the workers may use, also with an error.
func (sv *Supervisor) emptyUnusedDisks(disks []proxy.CacheDisk) (usable []proxy.CacheDisk, failed error) {
	if sv.options.DataDir == "" {
		return disks, nil
	}
	file, unrecorded := filepath.Join(sv.options.DataDir, disksFile), filepath.Join(sv.options.DataDir, unrecordedFile)
	before, _ := os.ReadFile(file) // without a list, all begin empty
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

// writeSynced returns when the device has the text.
func writeSynced(file, text string) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Sync(), f.Close())
}

// purgeTimeout is longer than the time that the store waits for readers and for a disk.
const purgeTimeout = 10 * time.Second

// PurgeCache removes stored responses. The workers share the cache, so one that responds is
// enough. Draining workers may have an earlier memory, so all of them get the request.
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

// unrecordedFile exists if no disk has recorded the last purge. The disks begin empty then.
const unrecordedFile = "cache-disks-unrecorded"

// notePurge creates or removes unrecordedFile. A disk that records a purge also records all earlier ones.
func (sv *Supervisor) notePurge(recorded bool) error {
	if sv.options.DataDir == "" {
		return nil
	}
	file := filepath.Join(sv.options.DataDir, unrecordedFile)
	if recorded {
		_ = os.Remove(file) // if it stays, the disks only lose their responses
		return nil
	}
	if err := writeSynced(file, ""); err != nil {
		return fmt.Errorf("purge the cache: a disk that is out of use keeps the responses: %w", err)
	}
	return nil
}

// ExplainCache returns what a request would get from the cache. The workers share the cache, so
// the first one that responds is enough. Draining workers may have an earlier configuration, and
// come last.
func (sv *Supervisor) ExplainCache(ctx context.Context, q api.CacheQuery) (e api.CacheExplanation, err error) {
	err = errors.New("no worker is running")
	for _, w := range sv.connected() {
		if sv.isUnresponsive(w) {
			continue
		}
		if _, err = w.conn.Quick(ctx, control.OpCached, q, nil, &e); err == nil {
			return e, nil
		}
	}
	return e, fmt.Errorf("explain the cache: %w", err)
}

// describeDisks returns the value of DisksVariable.
func describeDisks(disks []proxy.CacheDisk) string {
	var timeouts []string
	for _, d := range disks {
		timeouts = append(timeouts, d.Timeout.String())
	}
	return strings.Join(timeouts, " ")
}
