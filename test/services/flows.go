package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
)

const (
	clientsEach = 60 // per service; a third of them keep their flow as long as it lasts
	patience    = 60 * time.Second
)

var errMoved = errors.New("it moved")

// flows runs the clients, and judges each flow that ends against its will.
type flows struct {
	mu      sync.Mutex // guards the fields below
	event   string
	excuses []*excuse
	counts  map[string]*counts // by service
	heard   []time.Time        // when each client's last successful exchange began
}

type counts struct{ opened, excused, byPaths, lost int }

// The causes for which a flow may end.
type (
	removed     struct{ backend netip.Addr }
	sick        struct{ backend netip.Addr }
	off         struct{ node netip.Addr }
	pathsChange struct{}
)

var paths pathsChange

type excuse struct {
	cause        any
	begins, ends time.Time // ends is zero while the cause lasts
}

// A flow is a connection or UDP session.
type flow struct {
	service
	backend, source netip.Addr // as the backend sees them
	heard           time.Time  // when the last successful exchange began
	requests        byte       // numbers the requests, and wraps around
}

// excuse permits the losses of a cause until end is called.
func (f *flows) excuse(cause any) (end func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	e := &excuse{cause: cause, begins: time.Now()}
	f.excuses = append(f.excuses, e)
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		e.ends = time.Now()
	}
}

// applied reports whether a cause existed at any time since the last exchange of a flow.
func (f *flows) applied(cause any, one flow) bool {
	return slices.ContainsFunc(f.excuses, func(e *excuse) bool { return e.cause == cause && (e.ends.IsZero() || e.ends.After(one.heard)) })
}

func (f *flows) judge(one flow, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	c, udp := f.counts[one.name], one.network == "udp"
	switch {
	case f.applied(removed{one.backend}, one), f.applied(off{one.source}, one), udp && f.applied(sick{one.backend}, one):
		c.excused++
	case udp && one.keys != "forward: nat" && errors.Is(err, errMoved) && f.applied(paths, one):
		c.byPaths++
	default:
		c.lost++
		if c.lost <= 10 {
			fmt.Printf("%s, in %s: lost a flow of %s from %s to %s, last heard at %s: %v\n",
				time.Now().Format(time.TimeOnly), f.event, one.name, one.source, one.backend, one.heard.Format(time.TimeOnly), err)
		}
	}
}

func (f *flows) start(ctx context.Context, from *l4test.Namespace) {
	f.counts, f.heard = map[string]*counts{}, make([]time.Time, len(services)*clientsEach)
	for _, s := range services {
		f.counts[s.name] = new(counts)
	}
	for client := range f.heard {
		go func() {
			for pause(ctx, rand.N(2*time.Second)); ctx.Err() == nil; pause(ctx, 100*time.Millisecond) {
				one := flow{service: services[client/clientsEach]}
				if err := f.run(ctx, from, client, &one); err != nil && one.backend.IsValid() && ctx.Err() == nil {
					f.judge(one, err)
				}
			}
		}()
	}
}

// run uses one flow every 1 to 2 s, until it fails or its client closes it.
func (f *flows) run(ctx context.Context, from *l4test.Namespace, client int, one *flow) error {
	c, err := dial(from, one.service)
	if err != nil {
		return err
	}
	defer c.Close()
	for ctx.Err() == nil {
		began, isNew := time.Now(), !one.backend.IsValid()
		if err := exchange(c, one); err != nil {
			return err
		}
		one.heard = began
		f.mu.Lock()
		f.heard[client] = began
		if isNew {
			f.counts[one.name].opened++
		}
		f.mu.Unlock()
		if client%3 != 0 && rand.IntN(20) == 0 {
			break
		}
		pause(ctx, time.Second+rand.N(time.Second))
	}
	return nil
}

func dial(from *l4test.Namespace, s service) (c net.Conn, err error) {
	d := net.Dialer{Timeout: 5 * time.Second, KeepAlive: -1}
	source := net.IP{198, 51, 100, byte(2 + rand.IntN(250))}
	if s.network == "udp" {
		d.LocalAddr = &net.UDPAddr{IP: source}
	} else if s.at.Addr().Is4() {
		d.LocalAddr = &net.TCPAddr{IP: source}
	}
	err = from.Do(func() (err error) {
		c, err = d.Dial(s.network, s.at.String())
		return err
	})
	return c, err
}

// exchange sends a request, and compares the addresses in the reply with the earlier ones. It repeats a datagram every second,
// so it skips the replies to earlier requests: they would show a move only after its cause has ended.
func exchange(c net.Conn, one *flow) (err error) {
	timeout, reply := patience, make([]byte, 33)
	if one.network == "udp" {
		timeout = time.Second
	}
	one.requests++
	for range patience / timeout {
		c.SetDeadline(time.Now().Add(timeout))
		for _, err = c.Write([]byte{one.requests}); err == nil; {
			if _, err = io.ReadFull(c, reply); err == nil && reply[32] == one.requests {
				break
			}
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
	}
	if err != nil {
		return err
	}
	backend, source := netip.AddrFrom16([16]byte(reply)).Unmap(), netip.AddrFrom16([16]byte(reply[16:32])).Unmap()
	if one.backend.IsValid() && (backend != one.backend || source != one.source) {
		return fmt.Errorf("%w to %s, from %s", errMoved, backend, source)
	}
	one.backend, one.source = backend, source
	return nil
}

func (f *flows) begin(event string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.event = event
}

// exchangedSince returns a check that every client has had a reply since a time, so that no stalled flow escapes its verdict.
func (f *flows) exchangedSince(since time.Time) func() error {
	return func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if client := slices.IndexFunc(f.heard, since.After); client >= 0 {
			return fmt.Errorf("a client of %s gets no replies", services[client/clientsEach].name)
		}
		return nil
	}
}

func (f *flows) lost() (sum int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.counts {
		sum += c.lost
	}
	return sum
}

// print prints the table of results, and returns the number of all flows.
func (f *flows) print() (opened int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	const columns = "%-14s %7v %22v %15v %5v\n"
	fmt.Printf(columns, "service", "opened", "backend or node gone", "moved by paths", "lost")
	for _, s := range services {
		c := f.counts[s.name]
		fmt.Printf(columns, s.name, c.opened, c.excused, c.byPaths, c.lost)
		opened += c.opened
	}
	return opened
}
