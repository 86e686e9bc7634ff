package engine

import (
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

func TestOnlyANetworkWithMostPermitsLosesOne(t *testing.T) {
	network := func(name rune) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(name)}) }
	for _, c := range []struct {
		holders, waiters string // a letter is a network
		loss             Loss
		late             bool
		want             int
	}{
		{"aaaa", "bbbb", LossOfStalled, false, 2},
		{"aaaa", "b", LossOfWork, false, 0},
		{"aaaa", "b", LossOfWork, true, 1},
		{"aaaa", "b", LossOfTurn, true, 0},
		{"aaaa", "b", LossOfOthers, true, 0},
		{"aaaa", "a", LossOfStalled, true, 0},
		{"aabc", "d", LossOfStalled, true, 0},
		{"aab", "b", LossOfStalled, true, 0},
		{"a", "b", LossOfStalled, true, 0},
	} {
		var holders []scannedHolder
		var waiters []starvedWaiter
		for _, name := range c.holders {
			holders = append(holders, scannedHolder{PermitHolder: PermitHolder{Network: network(name), Loss: c.loss}})
		}
		for _, name := range c.waiters {
			w := starvedWaiter{network: network(name), left: time.Hour}
			if c.late {
				w.left = lastChance
			}
			waiters = append(waiters, w)
		}
		got := 0
		matchWaiters(waiters, holders, func(starvedWaiter, scannedHolder) { got++ })
		if got != c.want {
			t.Errorf("%+v: %d requests are preempted", c, got)
		}
	}
}

func TestAWaiterForTheAdaptiveLimitPreemptsNobody(t *testing.T) {
	p, thread := &Pool{Config: new(config.Pool), poolState: new(poolState)}, &Thread{Loop: new(loop.Loop)}
	position := &connpool.QueueEntry{Ticket: connpool.Ticket{Backend: poolRoom{cause: forRoom}}}
	entry := QueueEntry{Queue: &p.waiting, pool: p, thread: thread, position: position}
	thread.Active = []*Exchange{{queueing: &queueing{entry: entry}}}
	if got := starvedWaiters(thread, 0); len(got) > 0 {
		t.Errorf("%d waiters may preempt", len(got))
	}
}
