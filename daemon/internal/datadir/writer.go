package datadir

import (
	"errors"
	"sync"
	"time"
)

// OverrideTimeout is how long an operator override waits for the disk. After that it takes effect without being saved,
// because a hanging disk must not keep an operator from draining a node or a backend.
const OverrideTimeout = 5 * time.Second

// ErrHanging means that a write has not finished in time. It continues, and may still succeed.
var ErrHanging = errors.New("a write to the disk does not finish")

// Writer runs the writes of one file in the background, so that their callers can stop waiting for a hanging disk. One
// write runs at a time, and at most one more waits. The zero value is ready for use.
type Writer struct {
	mu      sync.Mutex
	running bool
	waiting *pendingWrite
}

type pendingWrite struct {
	do   func() error
	err  error
	done chan struct{} // closed once err is set
}

// Do runs a write and returns its error, or ErrHanging after the timeout. If an earlier write is still waiting for its
// turn, the new one replaces it, and both callers get the result. Each write must therefore save the whole file.
func (w *Writer) Do(timeout time.Duration, do func() error) error {
	w.mu.Lock()
	if w.waiting == nil {
		w.waiting = &pendingWrite{done: make(chan struct{})}
	}
	own := w.waiting
	own.do = do
	if !w.running {
		w.running = true
		go w.run()
	}
	w.mu.Unlock()
	select {
	case <-own.done:
		return own.err
	case <-time.After(timeout):
		return ErrHanging
	}
}

func (w *Writer) run() {
	for {
		w.mu.Lock()
		next := w.waiting
		w.waiting, w.running = nil, next != nil
		w.mu.Unlock()
		if next == nil {
			return
		}
		next.err = next.do()
		close(next.done)
	}
}
