package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// patience is the time-out of a request.
const patience = 30 * time.Second

// client is a keep-alive connection.
type client struct {
	net.Conn
	r      *bufio.Reader
	opened time.Time // before the SYN
}

func dial(address string) (*client, error) {
	opened := time.Now()
	c, err := net.DialTimeout("tcp", address, patience)
	if err != nil {
		return nil, err
	}
	return &client{Conn: c, r: bufio.NewReader(c), opened: opened}, nil
}

func (c *client) port() uint16 { return uint16(c.LocalAddr().(*net.TCPAddr).Port) }

func (c *client) get(path string) (*http.Response, error) {
	c.SetDeadline(time.Now().Add(patience))
	if _, err := io.WriteString(c, "GET "+path+" HTTP/1.1\r\nHost: "+host+"\r\n\r\n"); err != nil {
		return nil, err
	}
	return http.ReadResponse(c.r, nil)
}

// verify requests an object and compares the response with its number and editions. It
// reports whether the response was stored.
func (c *client) verify(s *site, n int, buffer []byte) (hit bool, err error) {
	oldest := s.objects[n].oldest.Load()
	res, err := c.get(pathOf(n))
	if err != nil {
		return false, err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(res.Body, 100))
		return false, fmt.Errorf("%s: %q", res.Status, text)
	}
	edition, err := strconv.ParseUint(res.Header.Get("X-Edition"), 10, 32)
	if err != nil {
		return false, fmt.Errorf("%w: no edition: %v", rig.ErrWrong, res.Header)
	}
	if uint32(edition) < oldest {
		return false, fmt.Errorf("%w: edition %d after the purge for edition %d: %v", rig.ErrWrong, edition, oldest, res.Header)
	}
	hit = strings.Contains(res.Header.Get("Cache-Status"), "; hit")
	return hit, s.body(n, uint32(edition)).Check(res.Body, buffer)
}

// load is a number of clients that request objects of a site, and the outcomes.
type load struct {
	site    *site
	address string
	next    func() int    // the next object; -1: no more
	pause   time.Duration // between two requests of a client
	lost    *lost         // connections of killed workers; nil: none

	counts
	mu     sync.Mutex // guards errors
	errors []error    // the first ones
}

type counts struct{ requests, hits, failed, wrong, excused atomic.Int64 }

const keptErrors = 10

// run returns when next returned -1 to all clients.
func (l *load) run(clients int) {
	var running sync.WaitGroup
	for range clients {
		running.Go(l.runClient)
	}
	running.Wait()
}

func (l *load) runClient() {
	buffer := make([]byte, 32<<10)
	var c *client
	defer func() {
		if c != nil {
			c.Close()
		}
	}()
	for n := l.next(); n >= 0; n = l.next() {
		l.requests.Add(1)
		var err error
		if c == nil {
			c, err = dial(l.address)
		}
		if err == nil {
			var hit bool
			if hit, err = c.verify(l.site, n, buffer); hit {
				l.hits.Add(1)
			}
		}
		if err != nil {
			l.fail(c, n, err)
			if c != nil {
				c.Close()
				c = nil
			}
		}
		if l.pause > 0 {
			time.Sleep(l.pause)
		}
	}
}

func (l *load) fail(c *client, n int, err error) {
	switch {
	case errors.Is(err, rig.ErrWrong):
		l.wrong.Add(1)
	case c != nil && l.lost != nil && l.lost.has(c):
		l.excused.Add(1)
		return
	default:
		l.failed.Add(1)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.errors) < keptErrors {
		l.errors = append(l.errors, fmt.Errorf("%s object %d of %d bytes: %w", time.Now().Format("15:04:05.000"), n, l.site.objects[n].size, err))
	}
}

func (l *load) good() bool { return l.wrong.Load() == 0 && l.failed.Load() == 0 }

// each returns n multiples of step once, from 0 on.
func each(n, step int) func() int {
	var last atomic.Int64
	return func() int {
		if i := int(last.Add(1)); i <= n {
			return (i - 1) * step
		}
		return -1
	}
}

// lost has the connections of killed workers.
type lost struct {
	mu    sync.Mutex // guards ports
	ports map[uint16]time.Time
}

func (l *lost) add(ports map[uint16]bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ports == nil {
		l.ports = map[uint16]time.Time{}
	}
	for port := range ports {
		l.ports[port] = time.Now()
	}
}

func (l *lost) has(c *client) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	at, ok := l.ports[c.port()]
	return ok && c.opened.Before(at)
}
