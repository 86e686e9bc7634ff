package journal

import (
	"bytes"
	"io"
	"log/slog"
	"sync"
	"time"
)

const (
	maxQueued = 1024
	// maxWait limits how long a logging call waits until its line is written. The call waits so that a line logged just
	// before the process exits is not lost.
	maxWait = 100 * time.Millisecond
)

// queue buffers log lines, so that a stalled log reader does not block the goroutines that log.
type queue struct {
	mu      sync.Mutex // guards the fields below
	lines   []queuedLine
	written chan struct{} // closed once all lines are written; nil while none is pending
	since   time.Time     // when the written channel was created
	dropped int
}

type queuedLine struct {
	to   io.Writer
	text []byte
}

type queuedWriter struct {
	*queue
	to io.Writer
}

func (w queuedWriter) Write(line []byte) (int, error) {
	w.mu.Lock()
	if len(w.lines) < maxQueued {
		w.lines = append(w.lines, queuedLine{w.to, bytes.Clone(line)})
	} else {
		w.dropped++
	}
	if w.written == nil {
		w.written, w.since = make(chan struct{}), time.Now()
		go w.flush()
	}
	written, left := w.written, maxWait-time.Since(w.since)
	w.mu.Unlock()
	select {
	case <-written:
	case <-time.After(left):
	}
	return len(line), nil
}

func (q *queue) flush() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.lines) > 0 {
		lines, dropped := q.lines, q.dropped
		q.lines, q.dropped = nil, 0
		q.mu.Unlock()
		for _, l := range lines {
			_, _ = l.to.Write(l.text) // there is nowhere to report a failure to write the log
		}
		if dropped > 0 {
			slog.New(slog.NewTextHandler(lines[0].to, nil)).Warn("dropped log lines, because nothing was reading the log", "lines", dropped)
		}
		q.mu.Lock()
	}
	close(q.written)
	q.written = nil
}
