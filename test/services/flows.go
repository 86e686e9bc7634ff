package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/l4test"
)

const (
	clientsEach = 60 // per service; a third of them keep their flow as long as it lasts
	patience    = 60 * time.Second
)

// verdicts runs the clients, and judges each flow that ends against its will.
type verdicts struct {
	counts map[string]*counts // by service
	lost   int

	mu      sync.Mutex // guards excuses, which timers end
	excuses []*excuse
}

type counts struct {
	clients                        *flows.Group
	opened, excused, byPaths, lost int
}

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

// excuse permits the losses of a cause until end is called.
func (f *verdicts) excuse(cause any) (end func()) {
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

// applied reports whether a cause existed at any time between the last exchange of a flow and its loss.
func (f *verdicts) applied(cause any, l flows.Loss) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(f.excuses, func(e *excuse) bool {
		hadEnded := !e.ends.IsZero() && !e.ends.After(l.Heard)
		return e.cause == cause && e.begins.Before(l.At) && !hadEnded
	})
}

// judge counts the flows that have ended since its last call.
func (f *verdicts) judge(event string) {
	for _, s := range services {
		c, udp := f.counts[s.name], s.network == "udp"
		followsPaths := udp && s.keys != "forward: nat"
		report := c.clients.Take()
		c.opened += report.Opened
		for _, l := range report.Lost {
			switch backend := l.Server.Addr(); {
			case l.Replies == 0: // it was never established
			case f.applied(removed{backend}, l), f.applied(off{l.Source.Addr()}, l), udp && f.applied(sick{backend}, l):
				c.excused++
			case followsPaths && errors.Is(l.Err, l4test.ErrMoved) && f.applied(paths, l):
				c.byPaths++
			default:
				c.lost++
				f.lost++
				if c.lost <= 10 {
					fmt.Printf("in %s, %s lost a flow at %s\n", event, s.name, l)
				}
			}
		}
	}
}

func (f *verdicts) start(from *l4test.Namespace) {
	f.counts = map[string]*counts{}
	for _, s := range services {
		clients := flows.NewGroup()
		f.counts[s.name] = &counts{clients: clients}
		for i := range clientsEach {
			c := flows.Client{From: from, Network: s.network, To: s.at, NoKeepAlive: true,
				ConnectTimeout: 5 * time.Second, Timeout: patience, Repeat: time.Second,
				Delay: rand.N(2 * time.Second), Pause: time.Second, Jitter: time.Second,
				Done: func(*flows.Flow) bool { return i%3 != 0 && rand.IntN(20) == 0 }}
			if s.at.Addr().Is4() {
				c.Bind = randomSource
			}
			clients.Keep(c)
		}
	}
}

// randomSource gives the clients many addresses, so that affinity spreads them.
func randomSource() netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 51, 100, byte(2 + rand.IntN(250))}), 0)
}

// awaitReplies ensures that no stalled flow escapes its verdict. The first reply may already be under way, so it waits for two.
func (f *verdicts) awaitReplies(ctx context.Context) error {
	var all sync.WaitGroup
	errs := make([]error, len(services))
	for i, s := range services {
		all.Go(func() { errs[i] = f.counts[s.name].clients.Await(ctx, 2*patience, 2) })
	}
	all.Wait()
	return errors.Join(errs...)
}

func (f *verdicts) stop() {
	for _, c := range f.counts {
		c.clients.Stop()
	}
}

// print prints the table of results, and returns the number of all flows.
func (f *verdicts) print() (opened int) {
	const columns = "%-14s %7v %22v %15v %5v\n"
	fmt.Printf(columns, "service", "opened", "backend or node gone", "moved by paths", "lost")
	for _, s := range services {
		c := f.counts[s.name]
		fmt.Printf(columns, s.name, c.opened, c.excused, c.byPaths, c.lost)
		opened += c.opened
	}
	return opened
}
