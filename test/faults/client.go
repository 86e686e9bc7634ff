package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	connectEvery = 25 * time.Millisecond
	attemptTime  = 900 * time.Millisecond // shorter than the first retransmission, so that a lost SYN is a failure
)

// client opens connections at a fixed rate, in turn to the listener and to the NAT service.
type client struct {
	stop chan struct{}
	work sync.WaitGroup

	mu          sync.Mutex // guards the fields below
	failed      int
	first, last time.Time // starts of failed connections
	cause       error     // why the first failed connection failed
}

func startClient(in *l4test.Namespace) *client {
	c := &client{stop: make(chan struct{})}
	c.work.Go(func() {
		ticker := time.NewTicker(connectEvery)
		defer ticker.Stop()
		for i := 0; ; i++ {
			select {
			case <-c.stop:
				return
			case began := <-ticker.C:
				c.work.Go(func() { c.record(began, in.Do(func() error { return get(80 + i%2) })) })
			}
		}
	})
	return c
}

func get(port int) error {
	conn, err := net.DialTimeout("tcp", fmt.Sprint(vip, ":", port), attemptTime)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(attemptTime))
	io.WriteString(conn, "GET / HTTP/1.0\r\nHost: a\r\n\r\n")
	response, err := io.ReadAll(conn)
	if err == nil && !bytes.Contains(response, []byte(" 200 ")) {
		err = fmt.Errorf("the response is %q", response)
	}
	return err
}

func (c *client) record(began time.Time, err error) {
	if err == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failed++
	if c.failed == 1 || began.Before(c.first) {
		c.first, c.cause = began, fmt.Errorf("at %s: %w", began.Format("15:04:05.000"), err)
	}
	if began.After(c.last) {
		c.last = began
	}
}

// awaitQuiet returns when no connection has failed for the observed time.
func (c *client) awaitQuiet(ctx context.Context) error {
	since := time.Now()
	return rig.Until(ctx, patience, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		if min(time.Since(since), time.Since(c.last)) < observed+2*attemptTime {
			return errors.New("connections still fail")
		}
		return nil
	})
}

// take returns the failures since the last call, the time from the first one to the last one, and the first error.
func (c *client) take() (failed int, within time.Duration, cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	failed, within = c.failed, c.last.Sub(c.first)
	c.failed, c.first, c.last = 0, time.Time{}, time.Time{}
	return failed, within, c.cause
}

func (c *client) close() {
	close(c.stop)
	c.work.Wait()
}
