package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A holder runs the client of a row, and collects the observations of both ends.
type holder struct {
	row
	e        *experiment
	ctx      context.Context // ends the client
	cancel   func()
	wake     chan struct{} // an idle client sends a message
	messages atomic.Int64  // that the receiving end has checked
	ended    atomic.Bool
	stderr   syncBuffer

	mu   sync.Mutex // guards the field below
	seen observations
}

type observations struct {
	exchanges  int    // requests or connections at the origin
	reconnects int    // changes of the client's port
	port       string // the client's port, if the proxy reports it
	from       string // the proxy's end of the backend connection
	in, out    int64  // bytes that the origin has received and sent
	cut        error
	wrong      error // in the identity of the client, or in the access log
}

func newHolder(e *experiment, r row) *holder {
	h := &holder{row: r, e: e, wake: make(chan struct{}, 1)}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

// run connects the client to its conversation by two pipes.
func (h *holder) run() {
	defer h.ended.Store(true)
	stdin, toClient, err1 := os.Pipe()
	fromClient, stdout, err2 := os.Pipe()
	if err := errors.Join(err1, err2); err != nil {
		h.fail(err)
		return
	}
	exited := make(chan error, 1)
	go func() {
		exited <- h.client(h, stdin, stdout)
		stdin.Close()
		stdout.Close()
	}()
	converse := map[string]func(io.WriteCloser, io.Reader) error{verbDownload: h.download, verbUpload: h.upload, verbPoll: h.poll}[h.verb]
	if converse == nil {
		converse = h.echo
	}
	err := converse(toClient, fromClient)
	toClient.Close()
	select {
	case exit := <-exited:
		if exit != nil && (err != nil || h.verb == verbDownload) { // only the client sees whether a body is complete
			err = errors.Join(fmt.Errorf("%w %s", exit, h.stderr.tail()), err)
		}
	case <-time.After(5 * time.Second):
	}
	h.fail(err)
	h.cancel()
}

// echo sends one message at a time, and expects it back.
func (h *holder) echo(to io.WriteCloser, from io.Reader) error {
	for n := 0; ; n++ {
		last := h.e.hasEnded()
		if h.keyUpdates && n%5 == 4 {
			if err := h.updateKeys(to); err != nil {
				return err
			}
		}
		if _, err := to.Write(h.message(n)); err != nil {
			return err
		}
		if err := h.expect(from, h.message(n)); err != nil || last {
			return err
		}
		if h.interval != idle {
			h.e.pause(h.interval)
			continue
		}
		select {
		case <-h.wake:
		case <-h.e.ending:
		}
	}
}

func (h *holder) download(_ io.WriteCloser, from io.Reader) error {
	var received int64
	for n := 0; ; n++ {
		event := h.event(n)
		err := h.expect(from, event)
		if errors.Is(err, io.EOF) && h.e.hasEnded() && received == h.observed().out {
			return nil
		}
		if err != nil {
			return err
		}
		received += int64(len(event))
		if h.slowReader {
			h.e.pause(10 * time.Millisecond)
		}
	}
}

// upload sends messages, which the origin checks. The response has their size.
func (h *holder) upload(to io.WriteCloser, from io.Reader) error {
	sent := 0
	for n := 0; !h.e.hasEnded(); n++ {
		written, err := to.Write(h.message(n))
		if err != nil {
			return err
		}
		sent += written
		h.e.pause(h.interval)
	}
	to.Close()
	return h.expect(from, []byte(strconv.Itoa(sent)+"\n"))
}

func (h *holder) poll(_ io.WriteCloser, from io.Reader) error { return h.expect(from, h.message(0)) }

// expect reads one message.
func (h *holder) expect(from io.Reader, want []byte) error {
	got := make([]byte, len(want))
	n, err := io.ReadFull(from, got)
	if !bytes.Equal(got[:n], want[:n]) {
		return fmt.Errorf("message %d is wrong: got %.60q, want %.60q", h.messages.Load(), got[:n], want)
	}
	if err != nil {
		return fmt.Errorf("message %d: %w", h.messages.Load(), err)
	}
	h.messages.Add(1)
	return nil
}

// message returns a line that belongs to this client and number. One in 16 exceeds a TLS record.
func (h *holder) message(n int) []byte {
	name := fmt.Appendf(nil, "%s %d ", h.name, n)
	id := crc32.ChecksumIEEE(name)
	size := 1 + int(id%500)
	if n%16 == 1 {
		size += 10_000
	}
	noise, _ := io.ReadAll(&rig.Pattern{ID: uint64(id), Size: size})
	return append(hex.AppendEncode(name, noise), '\n')
}

// event returns a message as a server-sent event.
func (h *holder) event(n int) []byte { return fmt.Appendf(nil, "data: %s\n", h.message(n)) }

// fail records the first error that ends the conversation.
func (h *holder) fail(err error) {
	h.observe(func(o *observations) {
		if err != nil && o.cut == nil {
			o.cut = err
			log.Printf("%s is cut: %s", h.name, oneLine(err))
		}
	})
}

func (h *holder) observe(change func(*observations)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change(&h.seen)
}

func (h *holder) observed() (copied observations) {
	h.observe(func(o *observations) { copied = *o })
	return copied
}

// syncBuffer has the error output of a program.
type syncBuffer struct {
	mu   sync.Mutex
	text []byte
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text = append(b.text, p...)
	return len(p), nil
}

func (b *syncBuffer) size() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.text)
}

func (b *syncBuffer) tail() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return string(bytes.TrimSpace(b.text[max(0, len(b.text)-160):]))
}
