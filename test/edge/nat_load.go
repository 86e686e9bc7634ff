package main

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	natClients = 120 // TCP and UDP over IPv4 and IPv6, in equal parts
	natTimeout = 5 * time.Second
)

// natLoad exchanges 1000 bytes on each flow ten times a second. Every fifth client opens a new flow
// every second. Datagrams are not repeated, so a single lost one counts as a lost flow.
type natLoad struct {
	close     context.CancelFunc
	exchanges [natClients]atomic.Int64
	reopen    atomic.Pointer[func(l4test.Echo) bool] // selects flows that their clients replace

	mu   sync.Mutex
	lost []lostFlow
}

type lostFlow struct {
	l4test.Echo
	err error
}

// A natStep is an event, with the flows that it must cost; nil: none.
type natStep struct {
	name  string
	do    func() error
	costs func(lostFlow) bool
}

func startNATLoad(from *l4test.Namespace) *natLoad {
	ctx, cancel := context.WithCancel(context.Background())
	l := &natLoad{close: cancel}
	for i := range natClients {
		go func() {
			for time.Sleep(time.Duration(i) * 10 * time.Millisecond); ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				if e, err := l.runFlow(ctx, from, i, []string{"tcp", "udp"}[i%2], natVIPs[i/2%2]); err != nil {
					l.mu.Lock()
					l.lost = append(l.lost, lostFlow{e, err})
					l.mu.Unlock()
				}
			}
		}()
	}
	return l
}

// runFlow uses one flow until it ends, and returns it as it was at the last success.
func (l *natLoad) runFlow(
	ctx context.Context, from *l4test.Namespace, client int, network string, vip netip.AddrPort,
) (last l4test.Echo, err error) {
	e, err := from.DialEcho(network, vip, natTimeout)
	if err != nil {
		return last, err
	}
	defer e.Close()
	previous := time.Now()
	for n := 0; ctx.Err() == nil && (client%5 != 0 || n < 10); n++ {
		began := time.Now()
		if err := e.Exchange(1000, natTimeout); err != nil {
			// On a busy host, the pause may exceed idle_timeout.
			return last, fmt.Errorf("%s after the previous exchange began: %w", time.Since(previous).Round(time.Millisecond), err)
		}
		last, previous = *e, began
		l.exchanges[client].Add(1)
		if reopen := l.reopen.Load(); reopen != nil && (*reopen)(last) {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	return last, nil
}

func (l *natLoad) counts() (each [natClients]int64, sum int64) {
	for i := range each {
		each[i] = l.exchanges[i].Load()
		sum += each[i]
	}
	return each, sum
}

// settle waits for 30 further exchanges of every client.
func (l *natLoad) settle(ctx context.Context) error {
	before, _ := l.counts()
	return rig.Until(ctx, startTime, func() error {
		for i, n := range before {
			if l.exchanges[i].Load() < n+30 {
				return fmt.Errorf("client %d gets no replies", i)
			}
		}
		return nil
	})
}

// measure runs a step, prints its losses, and returns an error for one that it must not cost.
func (l *natLoad) measure(ctx context.Context, step natStep) error {
	_, before := l.counts()
	if err := step.do(); err != nil {
		return err
	}
	err := l.settle(ctx)
	_, after := l.counts()
	l.mu.Lock()
	defer l.mu.Unlock()
	fmt.Printf("%-30s %6d exchanges, %3d flows lost\n", step.name, after-before, len(l.lost))
	for _, f := range l.lost {
		if step.costs == nil || f.Server.IsValid() && !step.costs(f) { // before its first reply, the path of a flow is unknown
			return fmt.Errorf("lost the flow %s > %s: %w", f.Source, f.Server, f.err)
		}
	}
	l.lost = nil
	return err
}
