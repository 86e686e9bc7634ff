package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// behaviour is a test case with its permitted outcomes.
type behaviour struct {
	name   string
	origin func(*conn) // nil: echo
	// do provokes the behaviour and returns the outcome in a few words.
	do func(*world) string
	// want has the correct outcomes, with that of Cirque first. A "*" matches any text.
	want     []string
	timeout  time.Duration // lbd's timeout for which the case waits, as documented or configured; 0 if it waits for none
	retries  bool          // each of the requests of several may meet the timeout, or none of them
	noOrigin bool          // waits for a timeout, and sends the origin nothing
	only     bool          // needs routes that only the configuration of lbd has
}

// all has the behaviours by section.
func all() []behaviour {
	return slices.Concat(requestCases(), upgradeCases(), upstreamCases(), tlsCases(), grpcCases(), h2Cases())
}

// timed provokes the behaviour. If lbd's timeout ends it too early or too late, the outcome says so.
func (b *behaviour) timed(w *world) string {
	began := time.Now()
	got := b.do(w)
	if took := time.Since(began); w.second && !b.isInTime(took) {
		return fmt.Sprintf("after %v with a timeout of %v: %s", took.Round(time.Millisecond), b.timeout, got)
	}
	return got
}

// isInTime leaves room for the ticks of the event loop, and for a slow machine.
func (b *behaviour) isInTime(took time.Duration) bool {
	earliest, due := b.timeout*3/4, b.timeout
	if b.retries {
		earliest, due = 0, severalRequests*b.timeout
	}
	return b.timeout == 0 || took >= earliest && took <= due*5/4+2*time.Second
}

// met returns the index in want of the outcome, or -1.
func (b *behaviour) met(outcome string) int {
	for i, pattern := range b.want {
		if matches(pattern, outcome) {
			return i
		}
	}
	return -1
}

func matches(pattern, s string) bool {
	before, after, star := strings.Cut(pattern, "*")
	if !star {
		return pattern == s
	}
	return strings.HasPrefix(s, before) && strings.HasSuffix(s[len(before):], after)
}

// raw sends bytes and reads one response. The outcome has the status, the state of the
// connection, and the number of requests at the origin.
func raw(bytes string) func(*world) string { return exchange("GET", bytes) }

func exchange(method, bytes string) func(*world) string {
	return func(w *world) string {
		return w.client(func(c *conn) string {
			go c.say(bytes)
			m := c.response(method)
			fate := c.fate(m)
			return fmt.Sprintf("%s %s, up %d", m.said(), fate, len(w.requests()))
		})
	}
}

// up sends a request, and applies show to the request at the origin.
func up(bytes string, show func(request) string) func(*world) string {
	return func(w *world) string {
		return w.client(func(c *conn) string {
			m := c.say(bytes).response("GET")
			if got := w.requests(); len(got) == 1 {
				return m.said() + " " + show(got[0])
			}
			return fmt.Sprintf("%s, up %d", m.said(), len(w.requests()))
		})
	}
}

// down sends a request, and applies show to the response.
func down(bytes string, show func(message) string) func(*world) string {
	return func(w *world) string {
		return w.client(func(c *conn) string {
			m := c.say(bytes).response("GET")
			return m.said() + " " + show(m)
		})
	}
}
