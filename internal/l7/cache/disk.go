package cache

import (
	"fmt"
	"os"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/cachedisk"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/stats"
)

// A response that was evicted from memory may still be on a disk. A request for it claims the key, just as after a
// miss, but the store then reads the disk instead of asking a backend. All requests for the response wait for that
// read, as they would for a fetch. If the disk is slow or has no valid copy, the requests repeat their lookup, miss,
// and go to a backend.

// Disk is a preallocated file that extends the memory of the HTTP cache.
type Disk struct {
	File    *os.File
	Timeout time.Duration // a read that takes longer counts as a miss
}

// Empty removes the responses on the disk. Call it before any worker uses the disk.
func (d Disk) Empty() error {
	if _, err := d.File.WriteAt(make([]byte, cachedisk.Unit), 0); err != nil {
		return fmt.Errorf("empty a disk of the cache: %w", err)
	}
	return nil
}

// openDiskWait bounds how long the supervisor waits for a file system.
const openDiskWait = 10 * time.Second

// OpenDisks opens and preallocates the configured disks. failed maps each file that could not be opened to its error.
// The cache works without those disks.
func OpenDisks(c *config.Config) (disks []Disk, failed map[string]error) {
	failed = map[string]error{}
	for _, d := range c.Cache.Disk {
		if f, err := openDisk(d.File, int64(d.Size)); err != nil {
			failed[d.File] = err
		} else {
			disks = append(disks, Disk{f, time.Duration(d.Timeout)})
		}
	}
	return disks, failed
}

func openDisk(path string, size int64) (*os.File, error) {
	type result struct {
		file *os.File
		err  error
	}
	opened := make(chan result, 1)
	go func() {
		f, err := cachedisk.Preallocate(path, size)
		if err == nil {
			// Read the header once, so that the workers find it in the page cache.
			_, err = f.ReadAt(make([]byte, cachedisk.HeaderSize), 0)
		}
		opened <- result{f, err}
	}()
	select {
	case r := <-opened:
		return r.file, r.err
	case <-time.After(openDiskWait):
		return nil, fmt.Errorf("%s: %w", path, cachedisk.ErrSlow)
	}
}

// storeDisks converts m.disks to the type that package cachestore expects.
func (m *sharedMemory) storeDisks() ([]cachestore.Disk, error) {
	var out []cachestore.Disk
	for _, d := range m.disks {
		info, err := d.File.Stat()
		if err != nil {
			return nil, fmt.Errorf("read the size of a cache disk: %w", err)
		}
		out = append(out, cachestore.Disk{
			Name: d.File.Name(), File: cachedisk.OSFile{File: d.File}, Size: info.Size(), Timeout: d.Timeout,
			Report: m.reportDisk(d.File.Name()),
		})
	}
	return out, nil
}

// reportDisk returns the function that logs when a disk fails and recovers.
func (m *sharedMemory) reportDisk(name string) func(error) {
	log := m.log.With("disk", name)
	return func(err error) {
		if err == nil {
			log.Info("the cache uses the disk again")
			return
		}
		log.Warn("the cache stops using a disk that fails or is slow, and tests it again later", "err", err)
	}
}

// maxRestores limits how many disk reads one request may start. A request may need one read for the URL's list of
// variants, and one for the response. The third is a spare, in case the memory had no room for what was read.
const maxRestores = 3

// restore starts to read the response from a disk. It reports false if no disk has it.
func (r *Reader) restore(now time.Time) bool {
	key := r.key[:r.baseEnd]
	if r.restores == maxRestores || !r.thread.restore(r.cache.Store, key, now) {
		return false
	}
	r.restores++
	r.key = key
	return true
}

// restore starts to read a key's object from a disk, and reports whether the read began. Requests wait for the read in
// the same way as they wait for a fetch from a backend.
func (t *thread) restore(s *cachestore.Storage, key []byte, now time.Time) bool {
	if !s.OnDisk(key) {
		return false
	}
	fill, _ := t.cacheWriter(s).Begin(key, now)
	return fill != nil && fill.Restore(t.Loop.Post)
}

// diskSamples are the metrics of the disks.
func diskSamples(disks []cachestore.DiskStats) (out []stats.Sample) {
	for _, s := range disks {
		disk := s.Name
		reads := func(result string, e cachedisk.Event) stats.Sample {
			return stats.Sample{
				Name: "lbd_cache_disk_reads_total", Labels: []string{"disk", disk, "result", result}, Value: float64(s.Count(e)),
			}
		}
		bytes := func(direction string, e cachedisk.Event) stats.Sample {
			return stats.Sample{
				Name: "lbd_cache_disk_bytes_total", Labels: []string{"disk", disk, "direction", direction}, Value: float64(s.Count(e)),
			}
		}
		out = append(out, reads("found", cachedisk.Reads), reads("replaced", cachedisk.Damaged),
			reads("busy", cachedisk.Busy), reads("slow", cachedisk.Slow),
			bytes("read", cachedisk.ReadBytes), bytes("write", cachedisk.WriteBytes),
			stats.Sample{Name: "lbd_cache_disk_errors_total", Labels: []string{"disk", disk}, Value: float64(s.Count(cachedisk.Failed))},
			stats.Sample{Name: "lbd_cache_disk_dropped_total", Labels: []string{"disk", disk}, Value: float64(s.Count(cachedisk.Dropped))})
		unused := stats.Sample{Name: stats.MetricCacheDiskOut, Labels: []string{"disk", disk}, Gauge: true}
		if s.Out {
			unused.Value = 1
		}
		out = append(out, unused)
	}
	return out
}
