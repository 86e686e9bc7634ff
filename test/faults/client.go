package main

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	connectEvery = 25 * time.Millisecond
	attemptTime  = 900 * time.Millisecond // shorter than the first retransmission, so that a lost SYN is a failure

	listenerPort, natPort = 80, 81
)

func (s *site) client(port uint16) flows.Client {
	to := netip.AddrPortFrom(netip.MustParseAddr(vip), port)
	return flows.Client{From: s.Client, To: to, Host: "a", Timeout: attemptTime, Done: flows.Once}
}

// awaitQuiet returns when no connection has failed for the observed time.
func awaitQuiet(ctx context.Context, clients *flows.Group) error {
	since := time.Now()
	return rig.Until(ctx, patience, func() error {
		if _, last := span(clients.Lost()); min(time.Since(since), time.Since(last)) < observed+2*attemptTime {
			return errors.New("connections still fail")
		}
		return nil
	})
}

// span returns when the first and the last of these connections began.
func span(lost []flows.Loss) (first, last time.Time) {
	if len(lost) == 0 {
		return first, last
	}
	byStart := func(a, b flows.Loss) int { return a.Opened.Compare(b.Opened) }
	return slices.MinFunc(lost, byStart).Opened, slices.MaxFunc(lost, byStart).Opened
}
