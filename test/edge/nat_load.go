package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/l4test"
)

const (
	natClients = 120 // TCP and UDP over IPv4 and IPv6, in equal parts
	natTimeout = 5 * time.Second
)

// natLoad exchanges 1000 bytes on each flow ten times a second. Every fifth client opens a new flow
// every second. Datagrams are not repeated, so a single lost one counts as a lost flow.
type natLoad struct {
	*flows.Group
	reopen atomic.Pointer[func(l4test.Echo) bool] // selects flows that their clients replace
}

// A natStep is an event, with the flows that it must cost; nil: none.
type natStep struct {
	name  string
	do    func() error
	costs func(flows.Loss) bool
}

func startNATLoad(from *l4test.Namespace) *natLoad {
	l := &natLoad{Group: flows.NewGroup()}
	for i := range natClients {
		l.Keep(flows.Client{From: from, Network: []string{"tcp", "udp"}[i%2], To: natVIPs[i/2%2], Size: 1000, Timeout: natTimeout,
			Delay: time.Duration(i) * 10 * time.Millisecond, Pause: 100 * time.Millisecond,
			Done: func(f *flows.Flow) bool {
				if reopen := l.reopen.Load(); reopen != nil && (*reopen)(f.Echo) {
					return true
				}
				return i%5 == 0 && f.Replies == 10
			}})
	}
	return l
}

// settle waits for 30 further exchanges of every client.
func (l *natLoad) settle(ctx context.Context) error { return l.Await(ctx, startTime, 30) }

// measure runs a step, prints its losses, and returns an error for one that it must not cost.
func (l *natLoad) measure(ctx context.Context, step natStep) error {
	if err := step.do(); err != nil {
		return err
	}
	err := l.settle(ctx)
	report := l.Take()
	fmt.Printf("%-30s %6d exchanges, %3d flows lost\n", step.name, report.Replies, len(report.Lost))
	for _, f := range report.Lost {
		if step.costs == nil || f.Server.IsValid() && !step.costs(f) { // before its first reply, the path of a flow is unknown
			return fmt.Errorf("lost a flow at %s", f)
		}
	}
	return err
}
