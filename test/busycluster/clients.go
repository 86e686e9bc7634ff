package main

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
)

const (
	connectEvery = 25 * time.Millisecond
	attemptTime  = 2500 * time.Millisecond // for the handshake, and again for the reply
	longFlows    = 15                      // to each target
)

type target struct {
	network string
	port    uint16
}

// targets has the listener, the NAT service and the DSR service for TCP, and then the NAT service for UDP.
var targets = []target{{"tcp", 80}, {"tcp", 81}, {"tcp", echoPort}, {"udp", 83}}

// outcome is what happened during a fault and its aftermath.
type outcome struct {
	opened, failed int // new connections
	moved          int // long flows that were reset, or reached the backend from another address
	epochs         int
	withdrawn      []string
}

// suffer applies a fault while clients use the site, and sets its outcome.
func (s *site) suffer(ctx context.Context, f fault) error {
	began := time.Now()
	var clients sync.WaitGroup
	var opened, failed, moved atomic.Int32
	running, stop := context.WithCancel(ctx)
	defer stop()
	for i := range longFlows * len(targets) {
		flow, err := s.open(targets[i%len(targets)])
		if err != nil {
			return err
		}
		clients.Go(func() {
			if !survives(running, flow) {
				moved.Add(1)
			}
		})
	}
	clients.Go(func() {
		for tick := time.Tick(connectEvery); running.Err() == nil; <-tick {
			to := targets[opened.Add(1)%3]
			clients.Go(func() {
				if flow, err := s.open(to); err != nil {
					failed.Add(1)
				} else {
					flow.Close()
				}
			})
		}
	})
	lasting, cancel := context.WithTimeout(ctx, f.length)
	defer cancel()
	err := f.apply(lasting, s)
	sleep(ctx, aftermath)
	stop()
	clients.Wait()
	s.outcome = outcome{opened: int(opened.Load()), failed: int(failed.Load()), moved: int(moved.Load())}
	return errors.Join(err, ctx.Err(), s.countEvents(began))
}

// open returns a flow that has had its first reply.
func (s *site) open(t target) (*l4test.Echo, error) {
	flow, err := s.client.DialEcho(t.network, netip.AddrPortFrom(netip.MustParseAddr(s.vip()), t.port), attemptTime)
	if err != nil {
		return nil, err
	}
	if err := flow.Exchange(1, attemptTime); err != nil {
		flow.Close()
		return nil, err
	}
	return flow, nil
}

// survives uses a flow once a second until ctx ends, and closes it. Lost packets only delay a flow, so they do not count.
func survives(ctx context.Context, flow *l4test.Echo) bool {
	defer flow.Close()
	for ; ctx.Err() == nil; sleep(ctx, time.Second) {
		if flow.LocalAddr().Network() == "udp" {
			if errors.Is(flow.Exchange(0, time.Second), l4test.ErrMoved) {
				return false
			}
			continue
		}
		flow.SetDeadline(time.Now().Add(time.Second))
		_, err := io.WriteString(flow, "x")
		if err == nil {
			_, err = flow.Read(make([]byte, 64))
		}
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return false
		}
	}
	return true
}
