package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

var tracing = check{
	name: "tracing",
	rows: []string{"spans in 5 reloads", "spans while the collector responds with 503 for 1 s",
		"spans of the last requests before SIGTERM"},
	config: `
  - pool: app
pools: { app: { backends: ["{origin}"] } }
trace: { to: "http://{helper}", keep: always }`,
	run: runTracing,
}

// A collector keeps the bodies of OTLP requests. They contain the ID of each span: as text in JSON,
// as bytes in protobuf.
type collector struct {
	mu        sync.Mutex
	received  []byte
	expected  []string // IDs of the spans that the backend got as its parent
	downUntil time.Time
}

func runTracing(t *setup) ([]result, error) {
	c := new(collector)
	if err := t.start(1, addressOf(t.backend("Traceparent")), addressOf(t.serve(c.receive))); err != nil {
		return nil, err
	}
	request := func(int) error { return c.request(t) }
	reloads, err1 := during(t.fiveReloads, request)
	reloads.lost += c.missing()
	outage, err2 := during(func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.downUntil = time.Now().Add(time.Second)
		return nil
	}, request)
	outage.lost += c.missing()
	last := round(visitors+3, request) // a prime number, so that a batch is incomplete
	t.client.CloseIdleConnections()
	t.nodes[0].Stop()
	last.lost += c.missing()
	return []result{reloads, outage, last}, errors.Join(err1, err2)
}

func (c *collector) receive(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil || time.Now().Before(c.downUntil) {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	c.received = append(c.received, body...)
}

// request begins a sampled trace. The backend must get it with a span of the proxy as the parent.
func (c *collector) request(t *setup) error {
	var id [24]byte
	rand.Read(id[:])
	trace := fmt.Sprintf("00-%x-", id[:16])
	sent := fmt.Sprintf("%s%x-01", trace, id[16:])
	r := t.get(http.Header{"Traceparent": {sent}})
	if r.body == sent || len(r.body) != len(sent) || !strings.HasPrefix(r.body, trace) {
		return fmt.Errorf("the client sent %s, and got %v", sent, r)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expected = append(c.expected, r.body[len(trace):][:16])
	return nil
}

// missing waits up to 15 s for the expected spans, and returns the number of the others.
func (c *collector) missing() int {
	_ = rig.Until(context.Background(), 15*time.Second, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.expected = slices.DeleteFunc(c.expected, func(id string) bool {
			raw, err := hex.DecodeString(id)
			return err == nil && (bytes.Contains(c.received, []byte(id)) || bytes.Contains(c.received, raw))
		})
		c.received = nil
		if len(c.expected) > 0 {
			return errors.New("spans are missing")
		}
		return nil
	})
	defer func() { c.expected = nil }() // no request runs
	return len(c.expected)
}
