package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
)

const (
	between   = 10 * time.Millisecond // two requests of a client
	timeLimit = 10 * time.Second      // applies to each request, and to each piece of a stream
	reuses    = 1100                  // requests on a kept connection; more than nginx permits
	pieces    = 50                    // a download sends this many pieces in 5 s
	piece     = "piece\n"
)

// serveBackends serves the addresses of the examples. /stream sends pieces: those of a download, or with ?hold until the client leaves.
func serveBackends(origin *l4test.Namespace) (stop func(), err error) {
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/stream" {
			fmt.Fprint(w, "ok")
			return
		}
		w.Header().Set("X-Accel-Buffering", "no")
		for n := 0; (n < pieces || r.URL.RawQuery == "hold") && r.Context().Err() == nil; n++ {
			fmt.Fprint(w, piece)
			w.(http.Flusher).Flush()
			time.Sleep(100 * time.Millisecond)
		}
	})}
	return func() { server.Close() }, origin.Do(func() error {
		for port := 8080; port <= 8082; port++ {
			l, err := net.Listen("tcp4", fmt.Sprint("10.88.0.100:", port))
			if err != nil {
				return err
			}
			go server.Serve(l)
		}
		return nil
	})
}

// target is an address, and the host of its clients.
type target struct {
	from    *l4test.Namespace
	address string
}

// load has clients with a connection for each request, clients that keep theirs, and downloads.
type load struct {
	targets []target
	ctx     context.Context
	stop    context.CancelFunc
	clients sync.WaitGroup

	mu                                       sync.Mutex // guards the fields below
	requests, failed, repeated, streams, cut int
	unanswered                               int           // lookups by ARP
	gap                                      time.Duration // the longest between two responses to one client
	errs                                     []error       // the first ones
}

func startLoad(targets []target) *load {
	l := &load{targets: targets}
	l.ctx, l.stop = context.WithCancel(context.Background())
	for _, t := range targets {
		for _, keep := range []bool{false, false, true, true, true, true} {
			l.clients.Go(func() { l.runRequests(t, keep) })
		}
		for i := range 4 {
			l.clients.Go(func() {
				time.Sleep(time.Duration(i) * time.Second) // so that some are open at any time
				for l.ctx.Err() == nil {
					l.stream(context.Background(), t, "/stream")
					time.Sleep(between)
				}
			})
		}
	}
	return l
}

// hold opens a stream to each target, which must live until release or the end of the load.
func (l *load) hold() (release func()) {
	ctx, release := context.WithCancel(l.ctx)
	for _, t := range l.targets {
		l.clients.Go(func() { l.stream(ctx, t, "/stream?hold") })
	}
	time.Sleep(pause)
	return release
}

// watchARP fails the load if two lookups of the VIP in a row get no reply, or one gets replies from two MAC addresses.
func (l *load) watchARP(from *l4test.Namespace, vip string) {
	l.clients.Go(func() {
		for missed := false; l.ctx.Err() == nil; {
			out, _ := from.Command("arping", "-b", "-c", "1", "-I", "eth0", vip).CombinedOutput() // the output has the result
			macs := map[string]bool{}
			for line := range strings.Lines(string(out)) {
				if words := strings.Fields(line); strings.HasPrefix(line, "Unicast reply") {
					macs[words[4]] = true
				}
			}
			if len(macs) > 1 || len(macs) == 0 && missed {
				l.count(nil, &l.failed, fmt.Errorf("%d MAC addresses reply to ARP: %s", len(macs), out))
			}
			missed = len(macs) == 0
			if missed {
				l.count(&l.unanswered, nil, nil)
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
}

// count adds to total, and after an error to bad.
func (l *load) count(total, bad *int, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if total != nil {
		*total++
	}
	if err != nil {
		*bad++
		if len(l.errs) < 10 {
			l.errs = append(l.errs, fmt.Errorf("%s: %w", time.Now().Format(time.TimeOnly), err))
		}
	}
}

// runRequests repeats a request only if a kept connection ends before the first byte of the response (RFC 9112, section 9.3.1).
func (l *load) runRequests(t target, keep bool) {
	var c connection
	defer c.close()
	for last := time.Now(); l.ctx.Err() == nil; time.Sleep(between) {
		reused := c.Conn != nil
		err := c.request(t, keep)
		if reused && errors.Is(err, errClosed) {
			l.count(&l.repeated, nil, nil)
			err = c.request(t, keep)
		}
		l.count(&l.requests, &l.failed, err)
		if err == nil {
			l.mu.Lock()
			l.gap, last = max(l.gap, time.Since(last)), time.Now()
			l.mu.Unlock()
		}
	}
}

// stream reads all pieces of a download, or pieces until ctx ends.
func (l *load) stream(ctx context.Context, t target, path string) {
	var c connection
	defer c.close()
	r, err := c.get(t, path)
	for n := 0; err == nil && ctx.Err() == nil && (n < pieces || path != "/stream"); n++ {
		_, err = io.ReadFull(r.Body, make([]byte, len(piece)))
		err = errors.Join(err, c.SetDeadline(time.Now().Add(timeLimit)))
	}
	if err != nil {
		err = fmt.Errorf("%s%s: %w", t.address, path, err)
	}
	l.count(&l.streams, &l.cut, err)
}

// end returns the cells of the result.
func (l *load) end() (string, error) {
	l.stop()
	l.clients.Wait()
	return fmt.Sprintf("%d | %d | %d | %d | %d | %d ms | %d",
		l.requests, l.failed, l.repeated, l.streams, l.cut, l.gap.Milliseconds(), l.unanswered), errors.Join(l.errs...)
}

var errClosed = errors.New("closed before the response")

// connection is opened by its first request. Unlike net/http, it repeats none.
type connection struct {
	net.Conn
	reader   *bufio.Reader
	requests int
}

func (c *connection) close() {
	if c.Conn != nil {
		c.Close()
		c.Conn = nil
	}
}

func (c *connection) request(t target, keep bool) error {
	r, err := c.get(t, "/")
	if err == nil {
		_, err = io.Copy(io.Discard, r.Body)
	}
	c.requests++
	if err != nil || !keep || r.Close || c.requests == reuses {
		c.close()
	}
	return err
}

func (c *connection) get(t target, path string) (*http.Response, error) {
	if c.Conn == nil {
		if err := t.from.Do(func() (err error) { c.Conn, err = net.DialTimeout("tcp", t.address, timeLimit); return err }); err != nil {
			return nil, err
		}
		c.reader, c.requests = bufio.NewReader(c.Conn), 0
	}
	if err := c.SetDeadline(time.Now().Add(timeLimit)); err != nil {
		return nil, err
	}
	_, err := fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: shop.example\r\n\r\n", path)
	if err == nil {
		_, err = c.reader.Peek(1)
	}
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
		return nil, fmt.Errorf("%w: %w", errClosed, err)
	} else if err != nil {
		return nil, err
	}
	r, err := http.ReadResponse(c.reader, nil)
	if err == nil && r.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: status %s", t.address, r.Status)
	}
	return r, err
}
