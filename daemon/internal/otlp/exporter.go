// Package otlp makes the proxy visible in distributed traces. A worker passes its finished spans to an Exporter,
// which sends them to an OpenTelemetry collector as JSON over HTTP (OTLP/HTTP).
//
// Event loops only append to a bounded queue, so a slow collector delays no request.
package otlp

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
)

const (
	batchSize   = 512 << 10        // a batch is full at this many bytes
	maxBatches  = 16               // queue length at which further spans are dropped
	batchDelay  = time.Second      // how long a batch waits for more spans
	maxAttempts = 6                // attempts to send one batch
	firstRetry  = time.Second      // doubles with each attempt
	maxRetry    = time.Hour        // bounds Retry-After
	lookAgain   = 10 * time.Second // how soon a pause ends once the configuration names another collector
)

// Exporter queues spans and sends them in batches. Its methods may be called concurrently.
type Exporter struct {
	log       *slog.Logger
	collector atomic.Pointer[Collector]
	queued    chan struct{} // signals that the queue has a new batch
	closing   chan struct{}
	done      chan struct{}
	failing   bool // the last attempt failed; only Run uses it

	mu    sync.Mutex
	queue []batch // all but the last one are full

	sent, dropped, failed atomic.Uint64 // numbers of spans
}

// batch holds the spans for one request to the collector.
type batch struct {
	text  []byte // the spans as JSON, each preceded by a comma
	spans uint64
}

// New returns an exporter without a collector. If several exports fail in a row, the exporter logs only the first
// failure.
func New(log *slog.Logger) *Exporter {
	return &Exporter{log: log, queued: make(chan struct{}, 1), closing: make(chan struct{}), done: make(chan struct{})}
}

// Use selects the collector for all unsent spans. If c is nil, they are discarded.
func (e *Exporter) Use(c *Collector) { e.collector.Store(c) }

// Add copies a span, which is a JSON object, to the queue. If 8 MiB are queued, it drops the span.
func (e *Exporter) Add(span []byte) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if n := len(e.queue); n == 0 || len(e.queue[n-1].text) >= batchSize {
		if n == maxBatches {
			e.dropped.Add(1)
			return
		}
		e.queue = append(e.queue, batch{})
		select {
		case e.queued <- struct{}{}:
		default:
		}
	}
	b := &e.queue[len(e.queue)-1]
	b.text = append(append(b.text, ','), span...)
	b.spans++
}

// Run sends batches until ctx ends, or until the queue is empty after Close.
func (e *Exporter) Run(ctx context.Context) {
	defer close(e.done)
	for ctx.Err() == nil {
		b, ok := e.next(ctx)
		if !ok {
			return
		}
		e.export(ctx, b)
	}
}

// next waits until a batch is full or old enough. It reports false if Run has to end.
func (e *Exporter) next(ctx context.Context) (batch, bool) {
	var due <-chan time.Time
	for {
		e.mu.Lock()
		n := len(e.queue)
		e.mu.Unlock()
		if n > 1 {
			return e.take()
		}
		if n == 1 && due == nil {
			due = time.After(batchDelay)
		}
		select {
		case <-e.queued:
		case <-due:
			return e.take()
		case <-e.closing:
			return e.take()
		case <-ctx.Done():
			return batch{}, false
		}
	}
}

// take removes the oldest batch from the queue.
func (e *Exporter) take() (b batch, ok bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	ok = len(e.queue) > 0
	if ok {
		b = e.queue[0]
		e.queue = slices.Delete(e.queue, 0, 1)
	}
	return b, ok
}

// export sends a batch, retries after temporary failures, and adds the batch's spans to the counters.
func (e *Exporter) export(ctx context.Context, b batch) {
	for attempt, last := 1, false; ; attempt++ {
		c := e.collector.Load()
		if c == nil {
			return
		}
		r := c.post(ctx, b)
		if r.err != nil && !e.failing {
			e.log.Warn("cannot send spans to the collector; check trace.to", "error", r.err)
		}
		e.failing = r.err != nil
		if !r.temporary || last || attempt == maxAttempts {
			e.sent.Add(r.accepted)
			e.failed.Add(b.spans - r.accepted)
			return
		}
		backoff := firstRetry << (attempt - 1)
		retryAt := time.Now().Add(min(max(r.retryAfter, backoff+rand.N(backoff/2)), maxRetry))
		for !last && time.Now().Before(retryAt) && e.collector.Load() == c {
			select {
			case <-time.After(min(time.Until(retryAt), lookAgain)):
			case <-e.closing:
				last = true
			case <-ctx.Done():
				return
			}
		}
	}
}

// Close sends the queued spans without further delay, and waits for the end of Run. Call it once.
func (e *Exporter) Close() {
	close(e.closing)
	<-e.done
}

// Samples returns the metrics, or nil if tracing is off and no span was ever counted.
func (e *Exporter) Samples() []stats.Sample {
	sent, dropped, failed := e.sent.Load(), e.dropped.Load(), e.failed.Load()
	if e.collector.Load() == nil && sent+dropped+failed == 0 {
		return nil
	}
	sample := func(result string, n uint64) stats.Sample {
		return stats.Sample{Name: "lbd_trace_spans_total", Labels: []string{"result", result}, Value: float64(n)}
	}
	return []stats.Sample{sample("sent", sent), sample("dropped", dropped), sample("failed", failed)}
}
