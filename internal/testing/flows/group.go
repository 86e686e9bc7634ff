package flows

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	maxArrivals = 1024                  // flows that one call of Every keeps open
	reopenPause = 10 * time.Millisecond // ten times as long after a failure, so that rejections cause no flood
)

// A Group runs clients until Stop. Its methods may be called concurrently.
type Group struct {
	ctx     context.Context
	cancel  context.CancelFunc
	clients sync.WaitGroup

	mu        sync.Mutex // guards the fields below
	report    Report
	lastReply time.Time
	kept      []*progress
}

// progress counts the replies to one client over all its flows.
type progress struct {
	Client
	replies int
}

// A Report says what has happened since the last call of Take.
type Report struct {
	Attempts int // flows that began to connect
	Opened   int // flows that got their first reply
	Replies  int
	Silence  time.Duration // the longest time in which no flow got a reply
	Lost     []Loss        // in the order in which they failed
}

// A Loss is a flow that failed, with the addresses of its last good reply.
type Loss struct {
	*Flow
	At  time.Time
	Err error
}

func (l Loss) String() string {
	const clock = "15:04:05.000"
	text := fmt.Sprintf("%s: %s to %s, opened at %s", l.At.Format(clock), l.Client.Network, l.Client.To, l.Opened.Format(clock))
	if l.Replies > 0 {
		text += fmt.Sprintf(", last heard at %s as %s", l.Heard.Format(clock), l.Source)
	}
	if l.Server.IsValid() {
		text += " by " + l.Server.String()
	}
	return text + ": " + l.Err.Error()
}

// NewGroup returns a group without clients.
func NewGroup() *Group {
	ctx, cancel := context.WithCancel(context.Background())
	return &Group{ctx: ctx, cancel: cancel, lastReply: time.Now()}
}

// Keep starts a client that uses one flow at a time, and opens another one when that has ended.
func (g *Group) Keep(c Client) {
	p := &progress{Client: c}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.kept = append(g.kept, p)
	g.clients.Go(func() {
		for wait := c.Delay; rig.Sleep(g.ctx, wait); {
			wait = reopenPause
			if !g.run(p) {
				wait *= 10
			}
		}
	})
}

// Arrive opens a flow at each interval, for these clients in turn. Each of them needs a Done, such as Once.
func (g *Group) Arrive(interval time.Duration, clients ...Client) {
	g.clients.Go(func() {
		Every(g.ctx, interval, func(i int) { g.run(&progress{Client: clients[i%len(clients)]}) })
	})
}

// Once is the Done of a client that closes its flow after the first reply.
func Once(*Flow) bool { return true }

// Every calls open at each interval until ctx ends, and then waits for those calls. They run concurrently, so that an outage
// does not lower the rate at which it is sampled.
func Every(ctx context.Context, interval time.Duration, open func(i int)) {
	var calls sync.WaitGroup
	defer calls.Wait()
	permits, tick := make(chan struct{}, maxArrivals), time.Tick(interval)
	for i := 0; ; i++ {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
		permits <- struct{}{}
		calls.Go(func() {
			open(i)
			<-permits
		})
	}
}

// run uses one flow to its end, and reports whether that came without a failure.
func (g *Group) run(p *progress) bool {
	g.mu.Lock()
	g.report.Attempts++
	g.mu.Unlock()
	f, err := p.Dial(context.Background())
	if err == nil {
		err = g.use(f, p)
		f.Close()
	}
	if err == nil || errors.Is(err, net.ErrClosed) { // Stop has closed it
		return true
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.report.Lost = append(g.report.Lost, Loss{f, time.Now(), err})
	return false
}

func (g *Group) use(f *Flow, p *progress) error {
	err := f.Exchange()
	defer context.AfterFunc(g.ctx, func() { f.Close() })()
	for ; err == nil; err = f.Exchange() {
		g.countReply(f, p)
		isDone := p.Done != nil && p.Done(f)
		if isDone || f.isClosed || !rig.Sleep(g.ctx, p.Pause+rand.N(p.Jitter+1)) {
			break
		}
	}
	return err
}

func (g *Group) countReply(f *Flow, p *progress) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p.replies++
	g.report.Replies++
	if f.Replies == 1 {
		g.report.Opened++
	}
	g.report.Silence, g.lastReply = max(g.report.Silence, time.Since(g.lastReply)), time.Now()
}

// Await waits until each client of Keep has had this many further replies. By then, a flow that was stalled has either
// recovered or been reported as lost.
func (g *Group) Await(ctx context.Context, limit time.Duration, replies int) error {
	wanted := map[*progress]int{}
	g.mu.Lock()
	for _, p := range g.kept {
		wanted[p] = p.replies + replies
	}
	g.mu.Unlock()
	return rig.Until(ctx, limit, func() error {
		g.mu.Lock()
		defer g.mu.Unlock()
		for p, n := range wanted {
			if p.replies < n {
				return fmt.Errorf("a client of %s lacks %d of %d replies", p.To, n-p.replies, replies)
			}
		}
		return nil
	})
}

// Lost returns the losses that the next report will have so far.
func (g *Group) Lost() []Loss {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.report.Lost)
}

// Take returns the report, and begins a new one.
func (g *Group) Take() Report {
	g.mu.Lock()
	defer g.mu.Unlock()
	r := g.report
	r.Silence = max(r.Silence, time.Since(g.lastReply))
	g.report, g.lastReply = Report{}, time.Now()
	return r
}

// Stop closes the established flows. It waits for the others to get their first reply or to fail, so that every attempt has a result.
func (g *Group) Stop() {
	g.cancel()
	g.clients.Wait()
}
