package supervisor

import (
	"errors"
	"os"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

// A worker may not create files, so it inherits the one in which it buffers bodies. It gets none unless a pool buffers,
// because an open file would tie its exit to the health of the disk.

// spoolTimeout bounds how long a hanging disk delays the start of a worker.
const spoolTimeout = 2 * time.Second

var errSpoolHangs = errors.New("the disk does not respond")

func buffersBodies(u *Update) bool {
	return u != nil && u.Config != nil && slices.ContainsFunc(u.Config.Pools, func(p *config.Pool) bool { return p.Buffer })
}

// lacksSpool reports whether u needs a file, and a worker was started without one.
func (sv *Supervisor) lacksSpool(set *workerSet, u *Update) bool {
	return buffersBodies(u) && slices.ContainsFunc(sv.workers(set), func(w *worker) bool { return !w.record.Buffers })
}

// newSpool returns the file for a new worker, or nil if the worker needs none. If the file cannot be created, the
// worker streams long bodies, and the status says so.
func (sv *Supervisor) newSpool() (*os.File, spoolRecord) {
	sv.mu.Lock()
	isNeeded := sv.nextBuffers.Load() || buffersBodies(sv.update) || sv.isOneProcess()
	sv.mu.Unlock()
	if !isNeeded {
		return nil, spoolRecord{}
	}
	f, err := createUnlinked(sv.options.DataDir)
	if err != nil {
		sv.options.Log.Warn("a worker cannot buffer long bodies in node.data_dir", "err", err)
		return nil, spoolRecord{Buffers: true, BufferError: err.Error()}
	}
	return f, spoolRecord{Buffers: true}
}

// spoolRecord is the part of a worker's record that describes its file.
type spoolRecord struct {
	Buffers     bool   `json:"buffers,omitempty"`      // the worker was started for a pool that buffers
	BufferError string `json:"buffer_error,omitempty"` // why it has no file nevertheless
}

// spoolNote returns a line for the status if a current worker lacks its file, and otherwise "". The caller holds mu.
func (sv *Supervisor) spoolNote() string {
	if sv.current == nil {
		return ""
	}
	for _, p := range sv.current.positions {
		if w := p.worker; w != nil && w.record.BufferError != "" {
			return "workers cannot buffer long bodies in node.data_dir: " + w.record.BufferError + "; repair that, and run `lbctl upgrade`"
		}
	}
	return ""
}

func createUnlinked(dir string) (*os.File, error) {
	type result struct {
		file *os.File
		err  error
	}
	done := make(chan result, 1)
	go func() { // if nobody receives the file, the garbage collector closes it
		f, err := os.CreateTemp(dir, "buffer-")
		if err == nil {
			err = os.Remove(f.Name())
		}
		if err != nil {
			f.Close()
			f = nil
		}
		done <- result{f, err}
	}()
	select {
	case r := <-done:
		return r.file, r.err
	case <-time.After(spoolTimeout):
		return nil, errSpoolHangs
	}
}
