package engine

import (
	"net/netip"
	"slices"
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

func TestAWaiterForTheAdaptiveLimitPreemptsOnlyAStalledReader(t *testing.T) {
	for cause, want := range map[waitCause][]time.Duration{forRoom: {time.Minute}, forBackend: nil} {
		b := &Backend{Endpoint: new(Endpoint), Load: new(load)}
		p := &Pool{Config: new(config.Pool), poolState: new(poolState)}
		p.current.Store(p)
		p.selected.Store(&[]*Backend{b})
		thread := &Thread{Loop: new(loop.Loop)}
		for _, stalled := range []time.Duration{time.Second, time.Minute} {
			waiter := &Exchange{QueueEntry: QueueEntry{Queue: &p.waiting, pool: p, thread: thread, position: new(connpool.QueueEntry)}}
			waiter.QueueEntry.position.Backend = poolRoom{cause: cause}
			holder := &Exchange{Thread: thread, Backend: b, countedInLoad: true, kind: KindPeer, Downstream: stalledReader{stalled: stalled}}
			thread.Active = append(thread.Active, waiter, holder)
		}
		var got []time.Duration
		waiters := starvedWaiters(thread, 0)
		matchAll(waiters, permitHolders(thread, fullLimits(waiters), preemptAfter), func(w starvedWaiter, h scannedHolder) {
			if w.promote() {
				got = append(got, h.Stalled)
			}
		})
		if !slices.Equal(got, want) {
			t.Errorf("cause %d: preempted the readers that have stalled for %v, want %v", cause, got, want)
		}
	}
}

type stalledReader struct {
	Discard
	stalled time.Duration
}

func (r stalledReader) Stalled() time.Duration { return r.stalled }
