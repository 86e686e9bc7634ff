package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"time"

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

// serveEcho returns each line, after the address of its sender.
func serveEcho(ctx context.Context, name, address string) error {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("echo as %s: %w", name, err)
	}
	listener, err := net.Listen("tcp", echoOf(at).String())
	if err != nil {
		return fmt.Errorf("echo as %s: %w", name, err)
	}
	context.AfterFunc(ctx, func() { listener.Close() })
	go rig.Accept(listener, func(c net.Conn) { go echo(c, c.RemoteAddr().String()) })
	datagrams, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(echoOf(at)))
	if err != nil {
		return fmt.Errorf("echo as %s: %w", name, err)
	}
	context.AfterFunc(ctx, func() { datagrams.Close() })
	datagrams.SetReadBuffer(4 << 20)
	go echoDatagrams(datagrams)
	return nil
}

func echo(c net.Conn, sender string) {
	defer c.Close()
	from, _, _ := net.SplitHostPort(sender)
	in := bufio.NewReaderSize(c, 256)
	for {
		line, err := in.ReadSlice('\n')
		if err != nil {
			return
		}
		if _, err := fmt.Fprintf(c, "%s %s", from, line); err != nil {
			return
		}
	}
}

// runTunnel keeps a connection through the TCP proxy, and opens another one after a failure or
// at the start of a new generation.
func (l *load) runTunnel(ctx context.Context) {
	pause(ctx, rand.N(2*beat))
	for ctx.Err() == nil {
		if f := l.dial(ctx, tunnel, 0, echoOf(l.target)); f == nil || !l.chat(ctx, f) {
			pause(ctx, think)
		}
	}
}

// chat sends a line per beat and verifies that it returns. It returns false after a failure.
func (l *load) chat(ctx context.Context, f *flow) bool {
	life := l.life.Load()
	for ctx.Err() == nil && l.life.Load() == life {
		line := fmt.Sprintf("%d %x\n", f.answers, rand.Uint64())
		f.asked = time.Now()
		f.SetDeadline(f.asked.Add(time.Duration(l.answer.Load())))
		if _, err := io.WriteString(f, line); err != nil {
			l.fail(f, "request", err)
			return false
		}
		got, err := f.in.ReadString('\n')
		if err != nil {
			l.fail(f, "response", err)
			return false
		}
		from, text, _ := strings.Cut(got, " ")
		if text != line || f.node != "" && from != f.node {
			l.fail(f, "wrong", fmt.Errorf("%q came back through %s for %q", text, from, line))
			return false
		}
		f.answers++
		l.count(f.kind, tally{Requests: 1})
		l.landed(f, from)
		f.SetReadDeadline(time.Now().Add(beat/2 + rand.N(beat)))
		if b, err := f.in.Peek(1); !isTimeout(err) {
			l.fail(f, "idle", fmt.Errorf("%q came unasked, %w", b, err))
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
	pause(ctx, rand.N(slowLines*time.Second))
	for ctx.Err() == nil {
		f, res := l.open(ctx, slow, 0, "/slow", true)
		if f == nil || !l.readSlow(f, res.Body) {
			pause(ctx, think)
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
