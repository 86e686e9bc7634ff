package rig

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// A Generator is the core on which programs generate load. They come from Debian: wrk for HTTP/1,
// h2load (nghttp2-client) for HTTP/2.
type Generator struct{ Core int }

var (
	wrkCount    = regexp.MustCompile(`(\d+) requests in`)
	wrkErrors   = regexp.MustCompile(`Non-2xx or 3xx responses: \d+|Socket errors: connect [^\n]+`)
	h2loadCount = regexp.MustCompile(`requests: \d+ total, \d+ started, \d+ done, (\d+) succeeded, (\d+) failed, (\d+) errored`)
)

// Wrk keeps connections busy and returns the number of responses. A failed request is an error.
func (g Generator) Wrk(ctx context.Context, connections int, url string, length time.Duration, more ...string) (int, error) {
	// wrk takes only whole seconds, but also prints its result after SIGINT.
	args := append([]string{"--foreground", "--preserve-status", "--signal=INT", fmt.Sprint(length.Seconds()),
		"wrk", "-t1", "-c" + strconv.Itoa(connections), "-d24h"}, more...)
	out, err := g.Run(ctx, "timeout", append(args, url)...)
	if err != nil {
		return 0, err
	}
	if bad := wrkErrors.Find(out); bad != nil {
		return 0, fmt.Errorf("wrk: %s", bad)
	}
	return Count(wrkCount, out)
}

// H2load is like Wrk, with 16 connections of 10 streams.
func (g Generator) H2load(ctx context.Context, url string, length time.Duration, more ...string) (int, error) {
	// h2load never ends if its time is up during a handshake.
	ctx, cancel := context.WithTimeout(ctx, length+10*time.Second)
	defer cancel()
	args := append([]string{"-t1", "-c16", "-m10", "-D", fmt.Sprint(length.Milliseconds(), "ms")}, more...)
	out, err := g.Run(ctx, "h2load", append(args, url)...)
	if err != nil {
		return 0, err
	}
	m := h2loadCount.FindSubmatch(out)
	if m == nil || string(m[2]) != "0" || string(m[3]) != "0" {
		return 0, fmt.Errorf("h2load: not every request succeeded:\n%s", out)
	}
	return Count(h2loadCount, out)
}

// Run runs a program to its end and returns its output.
func (g Generator) Run(ctx context.Context, name string, args ...string) ([]byte, error) {
	words := onCore(g.Core, append([]string{name}, args...))
	out, err := exec.CommandContext(ctx, words[0], words[1:]...).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", name, err, out)
	}
	return out, nil
}

// Count returns the number of requests in a program's output, which is the first group of the pattern.
// A count of 0 is an error.
func Count(pattern *regexp.Regexp, out []byte) (int, error) {
	m := pattern.FindSubmatch(out)
	if m == nil {
		return 0, fmt.Errorf("no count of requests in:\n%s", out)
	}
	n, err := strconv.Atoi(string(m[1]))
	if err == nil && n == 0 {
		err = fmt.Errorf("no request was answered:\n%s", out)
	}
	return n, err
}

// Repeat calls work in n goroutines while more returns true, and stops at the first error.
func Repeat(n int, more func() bool, work func(i int) error) error {
	var running sync.WaitGroup
	var first atomic.Pointer[error]
	for i := range n {
		running.Go(func() {
			for first.Load() == nil && more() {
				if err := work(i); err != nil {
					first.CompareAndSwap(nil, &err)
				}
			}
		})
	}
	running.Wait()
	if err := first.Load(); err != nil {
		return *err
	}
	return nil
}

// RepeatFor is Repeat for a time. It returns the number of calls.
func RepeatFor(n int, length time.Duration, work func(i int) error) (int64, error) {
	var calls atomic.Int64
	end := time.Now().Add(length)
	err := Repeat(n, func() bool { return time.Now().Before(end) }, func(i int) error {
		calls.Add(1)
		return work(i)
	})
	return calls.Load(), err
}
