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

// http3 starts clients that have one connection each. Half of them have no connection IDs. A client replaces
// its connection after a number of requests.
func (l *load) http3(t *tally, clients, requests int, pace time.Duration, to netip.AddrPort) {
	l.add(t, clients)
	for i := range clients {
		l.client(func() {
			for first := true; !l.over(pace); first = false {
				last := success{began: time.Now()}
				c, err := rig.DialQUIC(context.Background(), to, patience, i%2 == 0)
				if err == nil {
					if first {
						t.here.Add(1)
					}
					err = l.askH3(t, c, requests, pace, &last)
					c.Close()
				}
				l.endedH3(t, last, err)
			}
		})
	}
}

// success is the last successful exchange of a connection, or its handshake.
type success struct {
	began time.Time
	node  string // its address, or "" before the first response
}

// askH3 sends a number of requests, unless the load or the connection ends before.
func (l *load) askH3(t *tally, c *rig.QUICConn, requests int, pace time.Duration, last *success) error {
	move := last.began.Add(around(moveEvery / 2))
	for n := 0; n < requests && !l.over(pace); n++ {
		began, x := time.Now(), usual(n)
		t.sent.Add(1)
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		res, err := c.RoundTrip(x.request(ctx))
		err = x.check(res, err)
		cancel()
		if err != nil {
			return err
		}
		*last = (success{began, res.Header.Get("X-Peer")})
		if began.After(move) {
			move = began.Add(moveEvery)
			if err := c.Socket.Move(); err != nil {
				return err
			}
		}
	}
	return nil
}

// endedH3 counts the end of a connection. The kernel has no list of the QUIC connections of a
// worker. So a connection may fail if a kill on its node closely followed its last successful exchange.
func (l *load) endedH3(t *tally, last success, err error) {
	l.mu.Lock()
	killed := slices.ContainsFunc(l.kills, func(k kill) bool {
		return k.at.After(last.began) && k.at.Sub(last.began) < patience/4 && (last.node == "" || last.node == k.node)
	})
	l.mu.Unlock()
	switch {
	case err == nil:
	case errors.Is(err, rig.ErrGoAway):
		t.closed.Add(1)
	case killed && !errors.Is(err, rig.ErrWrong):
		t.excused.Add(1)
	default:
		l.ended(t, line{opened: last.began}, err)
	}
}
