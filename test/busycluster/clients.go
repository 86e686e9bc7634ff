package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/rig"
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
	long, short := flows.NewGroup(), flows.NewGroup()
	defer long.Stop()
	for i := range longFlows * len(targets) {
		c := s.client(targets[i%len(targets)])
		c.Done, c.Pause = nil, time.Second
		c.Timeout, c.Repeat = patience, time.Second // lost packets only delay a flow, so they do not count
		long.Keep(c)
	}
	if err := long.Await(ctx, 2*attemptTime, 1); err != nil {
		return err
	}
	if lost := long.Lost(); len(lost) > 0 {
		return fmt.Errorf("a flow failed before the fault, at %s", lost[0])
	}
	short.Arrive(connectEvery, s.client(targets[0]), s.client(targets[1]), s.client(targets[2]))
	lasting, cancel := context.WithTimeout(ctx, f.length)
	defer cancel()
	err := f.apply(lasting, s)
	rig.Sleep(ctx, aftermath)
	short.Stop()
	arrivals := short.Take()
	moved := slices.DeleteFunc(long.Lost(), func(l flows.Loss) bool { return l.Replies == 0 }) // those only tried to replace a lost flow
	s.outcome = outcome{opened: arrivals.Attempts, failed: len(arrivals.Lost), moved: len(moved)}
	return errors.Join(err, ctx.Err(), s.countEvents(began))
}

func (s *site) client(t target) flows.Client {
	to := netip.AddrPortFrom(netip.MustParseAddr(s.vip()), t.port)
	return flows.Client{From: s.Client, Network: t.network, To: to, ConnectTimeout: attemptTime, Timeout: attemptTime, Done: flows.Once}
}
