package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The load of the consistency table adds long-lived connections with bytes that both ends
// verify.

const (
	beat      = 2 * time.Second // between two messages of a tunnel
	slowLines = 10              // lines in a slow response, sent one per second
)

// echoOf returns the address of a machine's echo service.
func echoOf(a netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(a.Addr(), a.Port()+1) }

// serveEcho runs the echo service until ctx ends.
func serveEcho(ctx context.Context, name, address string) error {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("echo as %s: %w", name, err)
	}
	var here *l4test.Namespace // the process already runs on its machine
	stop, err := here.ServeEcho(echoOf(at))
	if err != nil {
		return fmt.Errorf("echo as %s: %w", name, err)
	}
	context.AfterFunc(ctx, stop)
	return nil
}

// runTunnel keeps a connection through the TCP proxy, and opens another one after a failure or
// at the start of a new generation.
func (l *load) runTunnel(ctx context.Context) {
	rig.Sleep(ctx, rand.N(2*beat))
	for ctx.Err() == nil {
		if f := l.dial(ctx, tunnel, 0, echoOf(l.target)); f == nil || !l.chat(ctx, f) {
			rig.Sleep(ctx, think)
		}
	}
}

// chat sends a message per beat and verifies that it returns. It returns false after a failure.
func (l *load) chat(ctx context.Context, f *flow) bool {
	life := l.life.Load()
	for ctx.Err() == nil && l.life.Load() == life {
		f.Client.Timeout, f.Repeated = time.Duration(l.answer.Load()), 0
		err := f.Exchange()
		l.count(f.kind, tally{Repeated: f.Repeated})
		if err != nil {
			l.fail(f, stageOf(err), err)
			return false
		}
		l.count(f.kind, tally{Requests: 1})
		l.landed(f, f.Source.Addr().String())
		if err := f.Idle(beat/2 + rand.N(beat)); err != nil {
			l.fail(f, "idle", err)
			return false
		}
	}
	l.end(f, tally{Ended: 1})
	return true
}

// tickSlowly numbers the lines of a response that ends.
func tickSlowly(w http.ResponseWriter, r *http.Request, name string) {
	w.Header().Set("X-Origin", name)
	flush := http.NewResponseController(w)
	for i := range slowLines {
		if _, err := fmt.Fprintf(w, "%d\n", i); err != nil || flush.Flush() != nil {
			return
		}
		select {
		case <-r.Context().Done():
			return
		case <-time.After(time.Second):
		}
	}
}

// runSlow reads one slow response after another, each on a connection of its own.
func (l *load) runSlow(ctx context.Context) {
	rig.Sleep(ctx, rand.N(slowLines*time.Second))
	for ctx.Err() == nil {
		f, res := l.open(ctx, slow, 0, "/slow", true)
		if f == nil || !l.readSlow(f, res.Body) {
			rig.Sleep(ctx, think)
		}
	}
}

// readSlow verifies every line of a slow response, their order, and the end.
func (l *load) readSlow(f *flow, body io.Reader) bool {
	lines := bufio.NewScanner(body)
	next := 0
	for ; next < slowLines; next++ {
		f.SetReadDeadline(time.Now().Add(time.Duration(l.answer.Load())))
		if !lines.Scan() {
			break
		}
		if lines.Text() != strconv.Itoa(next) {
			l.fail(f, "wrong", fmt.Errorf("line %d is %q", next, lines.Text()))
			return false
		}
	}
	if next < slowLines || lines.Scan() || lines.Err() != nil {
		l.fail(f, "stream", errors.Join(fmt.Errorf("it ended after %d lines", next), lines.Err()))
		return false
	}
	l.end(f, tally{Ended: 1})
	return true
}
