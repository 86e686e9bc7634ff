package main

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// moveEvery is the time after which an HTTP/3 client changes its port.
const moveEvery = 3 * time.Second

// http3 starts clients that have one connection each. Half of them have no connection IDs.
func (l *load) http3(t *tally, clients int, pace time.Duration, to netip.AddrPort) {
	l.add(t, clients)
	for i := range clients {
		l.work.Go(func() {
			for first := true; !l.over(pace); first = false {
				alive := time.Now()
				c, err := rig.DialQUIC(context.Background(), to, patience, i%2 == 0)
				if err == nil {
					if first {
						t.here.Add(1)
					}
					alive, err = l.askH3(t, c, pace, alive)
					c.Close()
				}
				l.endedH3(t, alive, err)
			}
		})
	}
}

// askH3 sends requests until the load or the connection ends. It returns the start of the last
// exchange that succeeded; alive is that of the handshake.
func (l *load) askH3(t *tally, c *rig.QUICConn, pace time.Duration, alive time.Time) (time.Time, error) {
	move := alive.Add(around(moveEvery / 2))
	for n := 0; !l.over(pace); n++ {
		began := time.Now()
		t.sent.Add(1)
		if err := usual(n).roundTrip(c, patience); err != nil {
			return alive, err
		}
		if alive = began; began.After(move) {
			move = began.Add(moveEvery)
			if err := c.Socket.Move(); err != nil {
				return alive, err
			}
		}
	}
	return alive, nil
}

// endedH3 counts the end of a connection. The kernel has no list of the QUIC connections of a
// worker. So a connection may fail if a kill closely followed its last successful exchange.
func (l *load) endedH3(t *tally, alive time.Time, err error) {
	l.mu.Lock()
	killed := slices.ContainsFunc(l.kills, func(at time.Time) bool { return at.After(alive) && at.Sub(alive) < patience/4 })
	l.mu.Unlock()
	switch {
	case err == nil:
	case errors.Is(err, rig.ErrGoAway):
		t.closed.Add(1)
	case killed && !errors.Is(err, rig.ErrWrong):
		t.excused.Add(1)
	default:
		l.ended(t, line{opened: alive}, err)
	}
}
